// Measures or deletes all keys that start with a prefix, such as those of one tenant.
//
// A delete sends the context with which its key was read. It therefore succeeds without removing a
// concurrent write, and only another read shows whether the key is gone.

import { deleteMany, getMany } from "./bulk.js";
import { fromBase64, isBytes, utf8 } from "./bytes.js";
import { datatypeOf } from "./entries.js";
import { BulkError, check, DynamoError } from "./errors.js";
import { escapeName } from "./names.js";
import { rangeOf } from "./ranges.js";

const DELETE_BATCH_KEYS = 250; // few enough for a busy cluster to delete within one timeout
const SCAN_TIMEOUT_S = 300; // a page may have to skip the tombstones of an earlier run
const UNDECODED = { keepsSummaries: true, merge: () => null };

function scanPrefix(bucket, prefix, { timeoutS = SCAN_TIMEOUT_S, ...options }) {
  escapeName(prefix); // throws unless it is a name, since a range without one has all keys
  const onPartial = options.allowPartial ? options.onPartial : rejectStandIns;
  return rangeOf(bucket, { ...options, ...UNDECODED, prefix, timeoutS, onPartial });
}

function rejectStandIns() {
  const message = "no primary of the group is reachable, so it may have other keys";
  throw new DynamoError("quorum-not-met", message);
}

export async function measurePrefix(bucket, prefix, options) {
  const size = { keys: 0, sizeBytes: 0, unmeasured: 0 };
  for await (const [key, { entries }] of scanPrefix(bucket, prefix, options)) {
    const measured = entries.filter((entry) => datatypeOf(entry) !== "summary");
    const bodies = measured.map((entry) => entry.value ?? fromBase64(entry.value_base64));
    for (const part of [key, ...bodies])
      size.sizeBytes += (isBytes(part) ? part : utf8(part)).length;
    size.keys++;
    if (measured.length < entries.length) size.unmeasured++;
    options.onProgress?.({ ...size });
  }
  return size;
}

export async function deletePrefix(bucket, prefix, options) {
  check(prefix?.length, "prefix must not be empty; to delete all keys, use `dynamo bucket flush`");
  const done = { deleted: 0, changed: 0, failed: 0 };
  let failure;
  try {
    for await (const batch of deleteBatches(scanPrefix(bucket, prefix, options))) {
      const keys = batch.map(([key]) => key);
      const results = await deleteMany(bucket, batch, {}).catch(resultsOfBulkError);
      const reads = await getMany(bucket, keys, UNDECODED).catch(resultsOfBulkError);
      results.forEach((result, index) => {
        const isRejected = result instanceof DynamoError && result.status === 412;
        if (result instanceof DynamoError && !isRejected) {
          failure ??= result;
          done.failed++;
          options.onRemaining?.(keys[index], result);
        } else if (reads[index].exists ?? isRejected) {
          done.changed++;
          options.onRemaining?.(keys[index], undefined);
        } else if (result === true) done.deleted++;
      });
      options.onProgress?.({ ...done });
    }
  } catch (error) {
    if (!(error instanceof DynamoError && Object.values(done).some(Boolean))) throw error;
    failure = error;
  }
  if (!failure) return done;
  const message = `some keys were not deleted: ${failure.message}`;
  const error = new DynamoError("incomplete", message, { definite: false, cause: failure });
  throw Object.assign(error, { progress: done });
}

function resultsOfBulkError(error) {
  if (error instanceof BulkError) return error.results;
  throw error;
}

async function* deleteBatches(entries) {
  let batch = [];
  for await (const [key, { context }] of entries) {
    if (batch.push([key, { context }]) < DELETE_BATCH_KEYS) continue;
    yield batch;
    batch = [];
  }
  if (batch.length) yield batch;
}
