"""Compares the public library of two versions: what programs could use of the earlier one must still work.

    library.py BEFORE.json NOW.json

Both files come from rustdoc. Every item must still be there, with the same types, fields, variants and traits,
unless it is hidden from the documentation of the earlier version. Modules and the names of parameters may change.
"""

import json
import re
import sys
from collections import defaultdict
from pathlib import Path

# src/lib.rs promises these modules. A client with TLS also needs these types of `tls`.
PROMISED = re.compile(
    r"src/(cli|client|config|embedded|kv|machine|model|wire)/|src/tls/(certificate|credentials|files)\.rs"
)

# Items of each release that may have changed all the same, each with the reason why no program breaks.
ALLOWED: dict[str, dict[str, str]] = {
    "0.1.0": {
        'Pages: {"path": "Drop", "args": null}': "a field is dropped in its place, which no program can tell",
    },
    "0.4.0": {},
    "0.8.0": dict.fromkeys(
        [
            'Model: {"path": "Default", "args": null}',
            "Own",
            'Own: {"path": "Default", "args": null}',
            'Own: {"path": "StateMachine", "args": null}',
        ],
        "its module, `machine::own`, was hidden, and so public only for this project's programs",
    ),
}


class Library:
    """What a program can use, by name: a list, since several modules may have an item of that name. Two
    values are equal if programs can't tell the difference."""

    def __init__(self, path, with_hidden):
        description = json.loads(Path(path).read_text())
        self.version, self.index = description["crate_version"], description["index"]
        self.with_hidden = with_hidden
        self.found = defaultdict(list)
        # A type with a new name keeps its old one as an alias.
        self.aliases = {}
        uses = [item["inner"]["use"] for item in self.index.values() if "use" in item["inner"]]
        for use in uses:
            if not use["is_glob"] and last(use["source"]) != use["name"]:
                self.aliases[last(use["source"])] = use["name"]
        for item in self.index.values():
            if "type_alias" in item["inner"] and item["deprecation"]:
                self.aliases[last(item["inner"]["type_alias"]["type"]["resolved_path"]["path"])] = item["name"]
        inside = set()
        for item in self.index.values():
            inside.update(self.numbers(item["inner"]))
        for item in self.index.values():
            span = item["span"]
            if item["id"] not in inside and span and PROMISED.search(span["filename"]):
                self.add(self.name(item["name"] or ""), item)

    def name(self, path):
        return self.name(self.aliases[last(path)]) if last(path) in self.aliases else last(path)

    def plain(self, part):
        """A type without what may change."""
        if isinstance(part, list):
            return [self.plain(one) for one in part]
        if not isinstance(part, dict):
            return part
        kept = {key: self.plain(value) for key, value in part.items() if key != "id"}
        if isinstance(kept.get("path"), str):
            kept["path"] = self.name(kept["path"])
        return kept

    @staticmethod
    def numbers(inner):
        """The numbers of the items in this one."""
        kind, body = next(iter(inner.items()))
        if kind in ("struct", "variant") and isinstance(body["kind"], dict):
            fields = next(iter(body["kind"].values()))
            return fields["fields"] if isinstance(fields, dict) else fields
        name = {"enum": "variants", "impl": "items", "trait": "items"}.get(kind)
        return body[name] if name else []

    def add(self, name, item):
        """Adds an item and those in it."""
        if "doc(hidden)" in str(item["attrs"]) and not self.with_hidden:
            return
        kind, body = next(iter(item["inner"].items()))
        members = [self.index.get(str(number)) for number in self.numbers(item["inner"])]
        if kind == "impl":
            if "resolved_path" not in body["for"] or body["blanket_impl"]:
                return
            name = self.name(body["for"]["resolved_path"]["path"])
            if body["trait"]:
                if not body["is_negative"]:
                    self.found[f"{name}: {json.dumps(self.plain(body['trait']))}"].append(True)
                return
        elif kind == "function":
            parameters = [part for _, part in body["sig"]["inputs"]]
            signature = [parameters, body["sig"]["output"], body["generics"]]
            self.found[name].append(self.plain(signature))
        elif kind in ("struct_field", "constant"):
            self.found[name].append(self.plain(body if kind == "struct_field" else body["type"]))
        elif kind in ("struct", "enum", "variant", "trait"):
            # Programs name all fields and variants, unless some are private or more may come.
            is_open = "non_exhaustive" in str(item["attrs"]) or "has_stripped_fields': True" in str(body)
            is_whole = kind != "trait" and not is_open and None not in members
            self.found[name].append(sorted(one["name"] for one in members) if is_whole else None)
        for member in filter(None, members):
            self.add(f"{name}::{member['name']}", member)


def last(path):
    return path.rsplit("::", 1)[-1]


def main():
    release = Library(sys.argv[1], False)
    before, now, allowed = release.found, Library(sys.argv[2], True).found, ALLOWED[release.version]
    changed = {name for name, values in before.items() if any(one not in now[name] for one in values)}
    for name in sorted(allowed.keys() - changed):
        print(f"{name} is allowed to change and hasn't changed")
    for name in sorted(changed - allowed.keys()):
        print(f"{name}\n    before: {json.dumps(before[name])}\n    now:    {json.dumps(now[name])}")
    print(f"{len(before)} items compared, {len(changed)} changed")
    sys.exit(changed != allowed.keys())


main()
