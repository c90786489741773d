"""How long kube-apiserver takes to create objects and to list them. There are no faults."""

import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from .apiserver import CORE, pages, start_apiserver
from .load import expect
from .store import Store

CLIENTS = 16
VALUE_BYTES = 1024
# That of kubectl.
PAGE_OBJECTS = 500
# Garbage collections in kube-apiserver and here make one list take up to three times as long as
# another.
LISTS = 25


def run(store: Store, *options: str, objects: int) -> str:
    api, path = start_apiserver(store, *options), f"{CORE}/configmaps"

    def create(number: int) -> None:
        item = {"metadata": {"name": f"object-{number}"}, "data": {"a": "x" * VALUE_BYTES}}
        api.read("POST", path, item)

    def list_seconds(limit: int) -> float:
        start = time.monotonic()
        listed = sum(len(page["items"]) for page in pages(api, path, limit))
        expect("listed objects", listed, objects)
        return time.monotonic() - start

    start = time.monotonic()
    with ThreadPoolExecutor(CLIENTS) as clients:
        list(clients.map(create, range(objects)))
    created = time.monotonic() - start
    paged, whole = (
        statistics.median(list_seconds(limit) for _ in range(LISTS)) for limit in (PAGE_OBJECTS, 0)
    )
    return (
        f"{objects} objects created in {created:.2f} s, "
        f"listed in pages in {paged:.3f} s, at once in {whole:.3f} s"
    )
