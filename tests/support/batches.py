"""Observes which key requests end in their batches."""


def count_requests_without_tasks(batcher):
    """Keep the number of such requests from now on in `batcher.without_task_count`."""
    batcher.without_task_count = 0
    record_end = batcher._observers.record_end
    on_task_done = batcher._on_task_done

    def count_ended(requests):
        batcher.without_task_count += len(requests)
        record_end(requests)

    def discount_task(request, task):
        batcher.without_task_count -= 1
        on_task_done(request, task)

    batcher._observers.record_end = count_ended
    batcher._on_task_done = discount_task
