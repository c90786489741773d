"""Merges rustdoc's JSON of the facade and the inner crates, since it doesn't inline re-exports."""

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path

from rust_syntax import Json

# The keys whose values are ids, or lists of ids.
ID_KEYS = {"fields", "id", "implementations", "impls", "items", "tuple", "variants"}
IDS_PER_CRATE = 1_000_000


def renumber(value: Json, new_id: Callable[[int], int], is_id: bool = False) -> Json:
    if isinstance(value, dict):
        return {key: renumber(inner, new_id, key in ID_KEYS) for key, inner in value.items()}
    if isinstance(value, list):
        return [renumber(inner, new_id, is_id) for inner in value]
    return new_id(value) if is_id and isinstance(value, int) else value


def merge_crates(folder: Path) -> Json:
    """Returns a description in which the inner crates are a part of raft_node."""
    files = sorted(folder.glob("raft_*.json"), key=lambda file: file.stem != "raft_node")
    crates = {place * IDS_PER_CRATE: json.loads(file.read_text()) for place, file in enumerate(files)}
    definitions = {
        (summary["kind"], *summary["path"]): base + int(number)
        for base, crate in crates.items()
        for number, summary in crate["paths"].items()
        if summary["crate_id"] == 0
    }

    def new_id(base: int, number: int) -> int:
        summary = crates[base]["paths"].get(str(number))
        if not summary or summary["crate_id"] == 0:
            return base + number
        return definitions.get((summary["kind"], *summary["path"]), base + number)

    merged: Json = {"root": crates[0]["root"], "index": {}, "paths": {}}
    for base, crate in crates.items():
        for table in ("index", "paths"):
            for number, value in crate[table].items():
                merged[table][str(base + int(number))] = renumber(value, partial(new_id, base))
    return merged
