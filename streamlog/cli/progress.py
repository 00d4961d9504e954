"""Progress bars for terminals, drawn with `rich` if it is installed and as plain text otherwise."""

from typing import IO, Any, Final

from streamlog.runtime.clock import SystemClock

REDRAW_MS: Final = 100
BAR_WIDTH: Final = 28


class ProgressBar:
    """The base class of progress bars. It displays nothing, and is used when progress is hidden."""

    def __enter__(self) -> ProgressBar:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.close()

    def advance(self, count: int) -> None:
        """Add `count` units of completed work."""

    def close(self) -> None:
        """Remove the bar from the screen."""


class PlainProgress(ProgressBar):
    """A one-line progress bar for terminals without rich."""

    def __init__(self, stream: IO[str], title: str, total: int | None, unit: str) -> None:
        self._stream = stream
        self._title = title
        self._total = total
        self._unit = unit
        self._clock = SystemClock()
        self._done = 0
        self._started_ms = self._drawn_ms = self._clock.monotonic_ms()
        self._width = 0

    def advance(self, count: int) -> None:
        self._done += count
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._drawn_ms >= REDRAW_MS:
            self._drawn_ms = now_ms
            self._draw(self.text(now_ms - self._started_ms))

    def text(self, elapsed_ms: int) -> str:
        """Return the text of the line."""
        rate = self._done * 1000 / max(elapsed_ms, 1)
        counted = f"{self._done:,} {self._unit} ({rate:,.0f}/s)"
        if not self._total:
            return f"{self._title} {counted}"
        share = min(1.0, self._done / self._total)
        filled = int(share * BAR_WIDTH)
        return f"{self._title} [{'#' * filled}{'.' * (BAR_WIDTH - filled)}] {share:4.0%} {counted}"

    def _draw(self, text: str) -> None:
        padding = " " * max(0, self._width - len(text))
        self._width = len(text)
        self._stream.write(f"\r{text}{padding}")
        self._stream.flush()

    def close(self) -> None:
        if self._width:
            self._draw("")
            self._stream.write("\r")
            self._stream.flush()
            self._width = 0


class RichProgress(ProgressBar):
    """A bar with rate and remaining time."""

    def __init__(self, progress: Any, title: str, total: int | None) -> None:
        self._progress = progress
        self._clock = SystemClock()
        self._pending = 0
        self._drawn_ms = self._clock.monotonic_ms()
        self._task = progress.add_task(title, total=total)
        progress.start()

    def advance(self, count: int) -> None:
        self._pending += count
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._drawn_ms >= REDRAW_MS:
            self._drawn_ms = now_ms
            self._progress.advance(self._task, self._pending)
            self._pending = 0

    def close(self) -> None:
        self._progress.stop()


def make_progress(stream: IO[str], shown: bool, title: str, total: int | None, unit: str) -> ProgressBar:
    """Return a rich or plain progress bar, or an invisible one if `shown` is false."""
    if not shown:
        return ProgressBar()
    try:
        from rich.console import Console
        from rich.progress import (
            BarColumn,
            DownloadColumn,
            MofNCompleteColumn,
            TextColumn,
            TimeRemainingColumn,
            TransferSpeedColumn,
        )
        from rich.progress import Progress as Bars
    except ImportError:
        return PlainProgress(stream, title, total, unit)
    counts = [DownloadColumn(), TransferSpeedColumn()] if unit == "bytes" else [MofNCompleteColumn()]
    bars = Bars(
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        *counts,
        TimeRemainingColumn(),
        console=Console(file=stream),
        transient=True,
    )
    return RichProgress(bars, title, total)
