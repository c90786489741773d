#!/usr/bin/env python3
"""Records the promised library of a release as Rust code, which tests/suites/library/lib.rs compiles.

    record_library.py RUSTDOC_FOLDER tests/data/versions/VERSION

Each line uses one item as a program could: by each of its paths, with its types, with all of its
fields or variants, or by implementing it. Lines that another release has are left out.
"""

import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from rust_syntax import Json, Syntax, as_static, kind_of
from rustdoc_crates import merge_crates

# src/lib.rs promises these modules. Of `tls`, a client needs only the types in these files.
MODULES = {"cli", "client", "config", "embedded", "kv", "machine", "model", "tls", "wire"}
TLS_FILES = {"src/net/tls/certificate.rs", "src/net/tls/credentials.rs", "src/net/tls/files.rs"}
# No stable program can rely on these.
IGNORED_TRAITS = {"Drop", "Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


def has_attribute(item: Json, name: str) -> bool:
    return name in str(item["attrs"])


class Library:
    def __init__(self, description: Json) -> None:
        self.index = description["index"]
        paths = sorted(self.walk(self.item(description["root"]), ""), key=lambda found: found[0])
        self.items = [(path, item) for path, item, is_hidden in paths if not is_hidden]
        # A promised item may have a hidden type. The last path wins: a short, documented one.
        paths.sort(key=lambda found: (found[2], len(found[0])), reverse=True)
        own_paths = {item["id"]: path for path, item, _ in paths}
        self.syntax = Syntax(own_paths, description["paths"])

    def item(self, number: int | None) -> Json:
        """None for an item that is private, or of another crate."""
        return self.index.get(str(number))

    def visible(self, numbers: Iterable[int | None]) -> list[Json]:
        items = map(self.item, numbers)
        return [item for item in items if item and not has_attribute(item, "doc(hidden)")]

    def walk(self, module: Json, prefix: str) -> Iterator[tuple[str, Json, bool]]:
        """Each path in the promised modules, with its item and whether that is hidden."""
        for entry in map(self.item, module["inner"]["module"]["items"]):
            use = entry["inner"].get("use")
            item = self.item((use or entry)["id"])
            if not item:
                continue
            path = prefix + (use or entry)["name"]
            is_hidden = has_attribute(entry, "doc(hidden)") or has_attribute(item, "doc(hidden)")
            if "module" not in item["inner"]:
                yield path, item, is_hidden
            elif not is_hidden and (path.split("::")[0] in MODULES or path == "api"):
                yield from self.walk(item, prefix if use and use["is_glob"] else f"{path}::")

    def lines(self) -> Iterator[str]:
        for path, item in self.items:
            if not path.startswith("tls::") or item["span"]["filename"] in TLS_FILES:
                yield f"use raft_node::{path};"
                yield from self.uses(self.syntax.own_paths[item["id"]], item)

    def uses(self, path: str, item: Json) -> Iterator[str]:
        kind, body = kind_of(item["inner"])
        self.syntax.self_type = "Self"
        if kind in ("struct", "enum"):
            yield self.pattern_match(path, item)
            yield from self.implementations(body["impls"])
        elif kind == "trait":
            yield self.own_implementation(path, body, with_defaults=False)
            yield self.own_implementation(path, body, with_defaults=True)
            yield from self.implementations(body["implementations"])
            if body["is_dyn_compatible"]:
                yield f"fn f(_: &dyn {path}) {{}}"
        elif kind == "type_alias":
            alias = path + self.syntax.parameter_names(body["generics"])
            yield self.function([body["generics"]], f"(a: {alias}) -> {self.syntax.type(body['type'])}", "a")
        else:
            yield self.value(path, item, [])

    def function(self, generics: list[Json], signature: str, body: str, head: str = "fn f") -> str:
        parameters, conditions = self.syntax.generics(generics)
        return f"{head}{parameters}{signature}{conditions} {{ {body} }}"

    def value(self, path: str, item: Json, outer_generics: list[Json]) -> str:
        """Calls a function, or reads a constant."""
        kind, body = kind_of(item["inner"])
        if kind != "function":
            return self.function(outer_generics, f"() -> {as_static(self.syntax.type(body['type']))}", path)
        types = self.syntax.parameter_names(body["generics"], with_lifetimes=False)
        arguments = ", ".join(f"a{place}" for place in range(len(body["sig"]["inputs"])))
        call = f"{path}{types and '::'}{types}({arguments})"
        head = "const fn f" if body["header"]["is_const"] else "fn f"
        if body["header"]["is_async"]:
            head = "async fn f"
            call += ".await"
        signature, lifetimes = self.syntax.free_signature(body["sig"])
        return self.function([*lifetimes, *outer_generics, body["generics"]], signature, call, head)

    def pattern_match(self, path: str, item: Json) -> str:
        """Takes a struct or an enum apart. A new field or variant fails, unless it was announced."""
        kind, body = kind_of(item["inner"])
        self.syntax.self_type = path + self.syntax.parameter_names(body["generics"])
        if kind == "struct":
            arms = [self.arm(path, item)]
        else:
            variants = self.visible(body["variants"])
            arms = [self.arm(f"{path}::{variant['name']}", variant) for variant in variants]
            if has_attribute(item, "non_exhaustive") or len(variants) < len(body["variants"]):
                arms.append("_ => {}")
        signature = f"(a: &{self.syntax.self_type})"
        return self.function([body["generics"]], signature, f"match a {{ {' '.join(arms)} }}")

    def arm(self, path: str, item: Json) -> str:
        _, body = kind_of(item["inner"])
        form, content = kind_of(body["kind"])
        is_open = has_attribute(item, "non_exhaustive")
        numbers = content or []
        if content and form != "tuple":
            numbers = content["fields"]
            is_open |= content["has_stripped_fields"]
        fields = self.visible(numbers)
        names = [f"{field['name']}: a{place}" for place, field in enumerate(fields)]
        if is_open or len(fields) < len(numbers):
            names.append("..")
        types = [self.syntax.type(field["inner"]["struct_field"]) for field in fields]
        # A reference would be coerced to other types.
        checks = [f"let _: *const {name} = a{place}; " for place, name in enumerate(types)]
        return f"{path} {{ {', '.join(names)} }} => {{ {''.join(checks)}}}"

    def implementations(self, numbers: list[int]) -> Iterator[str]:
        """Calls the methods of a type, and demands its traits."""
        traits: dict[tuple[str, str, str], list[str]] = {}
        for block in (item["inner"]["impl"] for item in self.visible(numbers)):
            if block["blanket_impl"] or block["is_negative"]:
                continue
            name = self.syntax.self_type = self.syntax.type(block["for"])
            members = self.visible(block["items"])
            if not block["trait"]:
                for member in members:
                    yield self.value(f"<{name}>::{member['name']}", member, [block["generics"]])
            elif block["trait"]["path"].split("::")[-1] not in IGNORED_TRAITS:
                bound = self.syntax.bound_with_types(block["trait"], members)
                if Syntax.NAMELESS not in bound:
                    traits.setdefault((name, *self.syntax.generics([block["generics"]])), []).append(bound)
        for (name, parameters, conditions), bounds in traits.items():
            demanded = as_static(" + ".join(sorted(bounds)))
            yield f"fn f{parameters}(a: {name}) -> impl {demanded}{conditions} {{ a }}"

    def own_implementation(self, path: str, trait: Json, with_defaults: bool) -> str:
        """Implements a trait with types that have nothing but the bounds that it asks for."""
        conditions = [f"Self: {self.syntax.bounds(trait['bounds'])}"]
        members = []
        for member in self.visible(trait["items"]):
            kind, body = kind_of(member["inner"])
            name = member["name"]
            if kind == "assoc_type":
                members.append(f"type {name}{self.syntax.parameter_names(body['generics'])} = Z;")
                conditions.append(f"Z: {self.syntax.bounds(body['bounds'])}")
            elif kind == "assoc_const" and (with_defaults or not body["value"]):
                members.append(f"const {name}: {self.syntax.type(body['type'])} = any();")
            elif kind == "function" and (with_defaults or not body["has_body"]):
                signature = self.syntax.method_signature(body["sig"])
                members.append(self.function([body["generics"]], signature, "any()", f"fn {name}"))
        return f"struct A<Z>(Z); impl<Z> {path} for A<Z> where {', '.join(conditions)} {{ {' '.join(members)} }}"


def main() -> None:
    rustdoc_folder, folder = map(Path, sys.argv[1:])
    file = folder / "library.txt"
    others = [other for other in folder.parent.glob(f"*/{file.name}") if other != file]
    known = {line for other in others for line in other.read_text().splitlines()}
    lines = []
    for code in dict.fromkeys(Library(merge_crates(rustdoc_folder)).lines()):
        line = f"const _: () = {{ {code} }};"
        if Syntax.NAMELESS in code:
            print(f"left out, since a type has no promised path: {code}")
        elif line not in known:
            lines.append(f"{line}\n")
    file.write_text("".join(lines))


if __name__ == "__main__":
    main()
