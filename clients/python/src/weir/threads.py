"""Concurrent calls. No thread outlives its call, so a later fork finds none."""

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor


def map_concurrently[T, R](function: Callable[[T], R], items: Sequence[T], limit: int) -> list[R]:
    """Returns the results in order. The first error cancels the calls that have not started."""
    if min(len(items), limit) <= 1:
        return [function(item) for item in items]
    with ThreadPoolExecutor(limit, thread_name_prefix="weir") as executor:
        return list(executor.map(function, items))
