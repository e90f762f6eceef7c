"""How commands find the demo that was started in their working directory.

The demo writes its URL into its data directory, and locks that file while it runs. If the data
directory is elsewhere, a symlink to it is put into the working directory, so that `--node n3` finds
it too.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from chaos.errors import SettingError
from dynamo.local.discovery import running_clusters

_FILE: Final = "demo.url"


@contextmanager
def publish_url(url: str, data_dir: Path) -> Iterator[None]:
    """Write and lock the URL file, so that `find_demo_url` finds it until the block ends."""
    with ExitStack() as stack:
        try:
            file = stack.enter_context((data_dir / _FILE).open("wb", buffering=0))
            file.write(url.encode())
        except OSError as error:
            raise SettingError(f"cannot write {data_dir / _FILE}: {error.strerror}") from error
        fcntl.flock(file, fcntl.LOCK_EX)
        if Path.cwd() not in (data_dir.resolve(), data_dir.resolve().parent):
            link = Path(f".dynamo-demo-{os.getpid()}")
            with suppress(OSError):  # without the symlink, the subcommands need --data-dir
                link.symlink_to(data_dir.resolve())
                stack.callback(link.unlink, missing_ok=True)
        yield


def find_demo_url(data_dir: Path | None) -> str:
    """The URL of the demo in `data_dir`, or of the only one that runs from the working directory.

    Raises:
        SettingError: no demo is running, or several are.
    """
    directories = [data_dir] if data_dir else running_clusters()
    found = {url: path.resolve() for path in directories if (url := _url_in(path / _FILE))}
    if not found:
        raise SettingError(
            f"no demo is running in {data_dir or 'this directory'}; start `dynamo demo` in another"
            " terminal and wait until it is ready, or pass the --data-dir of a running demo"
        )
    if len(found) > 1:
        choices = " or ".join(f"--data-dir {path}" for path in sorted(found.values()))
        raise SettingError(f"several demos are running here; choose one with {choices}")
    return next(iter(found))


def _url_in(path: Path) -> str:
    with suppress(OSError), path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return file.read()
    return ""
