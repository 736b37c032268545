"""What a pull says of itself."""

from worker.images.progress import PullSummary, moved, size_text, started, status


def test_a_pull_in_one_line() -> None:
    said: list[str] = []
    origin = ""
    summary = PullSummary(lambda: origin, said.append)
    for message in (
        status("Pulling from library/web", "1"),
        started("Already exists", "a"),
        started("Pulling fs layer", "b"),
        started("Pulling fs layer", "c"),
        moved("Downloading", "b", 1_000_000, 5_000_000),
    ):
        summary.take(message)
    assert said[-1] == "pulling: 0 of 2 layers, 1MB"
    origin = "m1, w2"
    for message in (
        moved("Downloading", "b", 5_000_000, 5_000_000),
        moved("Extracting", "b", 1, 5_000_000),
        started("Pull complete", "b"),
        moved("Downloading", "c", 500_000, 2_000_000),
    ):
        summary.take(message)
    assert said[-1] == "pulling from m1, w2: 1 of 2 layers, 5.5MB"


def test_sizes() -> None:
    assert [size_text(count) for count in (0, 999, 1000, 1_234_567, 10**16)] == [
        "0B",
        "999B",
        "1kB",
        "1.235MB",
        "1e+04TB",
    ]


def test_a_long_extraction_is_progress() -> None:
    said: list[str] = []
    summary = PullSummary(lambda: "", said.append)
    summary.take(moved("Downloading", "a", 5_000_000, 5_000_000))
    summary.take(started("Download complete", "a"))
    summary.take(moved("Extracting", "a", 2_000_000, 5_000_000))
    assert said[-1] == "pulling: 0 of 1 layers, 5MB, extracting 2MB"
