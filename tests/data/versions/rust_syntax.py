"""Writes the types, bounds and signatures of rustdoc's JSON as Rust."""

import re
from typing import Any

Json = Any

# Rustdoc names the module that defines an item, which in these crates is often private.
CRATES = {"alloc": "std", "core": "std", "serde_core": "serde"}
# tests/suites/library/lib.rs has these in scope.
SHORT_NAMES = {
    *("AsRef", "Box", "Clone", "Copy", "Debug", "Default", "Eq", "From", "Into", "Iterator"),
    *("Option", "Ord", "PartialEq", "PartialOrd", "RefUnwindSafe", "Send", "String", "Sync"),
    *("Unpin", "UnwindSafe", "Vec"),
}
ELIDED_LIFETIME = re.compile(r"(?<=&)(?!')|'_")
SELF_LIFETIME = {"name": "'this", "kind": {"lifetime": {"outlives": []}}}


def kind_of(value: Json) -> tuple[str, Json]:
    """The variant of one of rustdoc's enums, and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


def as_static(code: str) -> str:
    return ELIDED_LIFETIME.sub("'static ", code)


def written_parameters(generics: Json) -> list[Json]:
    """All but those that stand for an `impl Trait`."""
    return [one for one in generics["params"] if not one["name"].startswith("impl ")]


class Syntax:
    # Stands for a type that programs can't name.
    NAMELESS = "NAMELESS"

    def __init__(self, own_paths: dict[int, str], summaries: Json) -> None:
        self.own_paths = own_paths
        self.summaries = summaries
        self.self_type = "Self"

    def name(self, number: int) -> str:
        if number in self.own_paths:
            return self.own_paths[number]
        summary = self.summaries.get(str(number))
        if not summary or summary["crate_id"] == 0:
            return self.NAMELESS
        crate, *modules, name = summary["path"]
        crate = CRATES.get(crate, crate)
        if crate == "std" and name in SHORT_NAMES:
            return str(name)
        return "::".join([crate, *modules[: crate in ("std", "serde")], name])

    def path(self, path: Json, constraints: tuple[str, ...] = ()) -> str:
        return self.name(path["id"]) + self.arguments(path["args"], constraints)

    def arguments(self, arguments: Json, constraints: tuple[str, ...] = ()) -> str:
        if not arguments:
            return angled([*constraints])
        kind, body = kind_of(arguments)
        if kind == "parenthesized":
            return f"({', '.join(map(self.type, body['inputs']))}){self.output(body)}"
        parts = [self.type(argument) for argument in body["args"]]
        parts += [f"{one['name']} = {self.type(one['binding']['equality'])}" for one in body["constraints"]]
        return angled([*parts, *constraints])

    def bound_with_types(self, trait: Json, members: list[Json]) -> str:
        """A trait with the associated types among the members of an implementation."""
        constraints = []
        for member in members:
            body = member["inner"].get("assoc_type")
            if body and not body["generics"]["params"]:
                constraints.append(f"{member['name']} = {self.type(body['type'])}")
        return self.path(trait, tuple(constraints))

    def type(self, value: Json) -> str:
        kind, body = kind_of(value)
        match kind:
            case "type":
                return self.type(body)
            case "generic" | "primitive" | "lifetime":
                return self.self_type if body == "Self" else str(body)
            case "const":
                return str(body["expr"])
            case "resolved_path":
                return self.path(body)
            case "tuple":
                return f"({', '.join(map(self.type, body))}{',' * (len(body) == 1)})"
            case "slice":
                return f"[{self.type(body)}]"
            case "array":
                return f"[{self.type(body['type'])}; {body['len']}]"
            case "borrowed_ref":
                words = [body["lifetime"], "mut" * body["is_mutable"], self.type(body["type"])]
                return "&" + " ".join(filter(None, words))
            case "impl_trait":
                return f"(impl {self.bounds(body)})"
            case "dyn_trait":
                bounds = [*(self.path(one["trait"]) for one in body["traits"]), body["lifetime"]]
                return f"(dyn {' + '.join(filter(None, bounds))})"
            case "qualified_path":
                owner = f"<{self.type(body['self_type'])} as {self.path(body['trait'])}>"
                return f"{owner}::{body['name']}{self.arguments(body['args'])}"
            case "function_pointer":
                inputs = [self.type(one) for _, one in body["sig"]["inputs"]]
                return f"fn({', '.join(inputs)}){self.output(body['sig'])}"
        raise NotImplementedError(value)

    def bounds(self, bounds: list[Json]) -> str:
        parts = []
        for kind, body in map(kind_of, bounds):
            if kind == "trait_bound":
                parts.append("?" * (body["modifier"] == "maybe") + self.path(body["trait"]))
            elif kind == "use":
                parts.append(f"use<{', '.join(kind_of(one)[1] for one in body)}>")
            else:
                parts.append(body)
        return " + ".join(parts)

    def parameter_names(self, generics: Json, with_lifetimes: bool = True) -> str:
        names = [parameter["name"] for parameter in written_parameters(generics)]
        return angled([name for name in names if with_lifetimes or not name.startswith("'")])

    def generics(self, scopes: list[Json]) -> tuple[str, str]:
        """The parameters of nested items, and their `where` clause."""
        parameters = []
        conditions = []
        for generics in scopes:
            for parameter in written_parameters(generics):
                kind, body = kind_of(parameter["kind"])
                name = parameter["name"]
                parameters.append(f"const {name}: {self.type(body['type'])}" if kind == "const" else name)
                if body.get("bounds"):
                    conditions.append(f"{name}: {self.bounds(body['bounds'])}")
            for _, body in map(kind_of, generics["where_predicates"]):
                conditions.append(f"{self.type(body['type'])}: {self.bounds(body['bounds'])}")
        parameters.sort(key=lambda name: not name.startswith("'"))
        return angled(parameters), f" where {', '.join(conditions)}" if conditions else ""

    def output(self, signature: Json) -> str:
        return f" -> {self.type(signature['output'])}" if signature["output"] else ""

    def method_signature(self, signature: Json) -> str:
        inputs = [f"{name if name == 'self' else '_'}: {self.type(one)}" for name, one in signature["inputs"]]
        return f"({', '.join(inputs)}){self.output(signature)}"

    def free_signature(self, signature: Json) -> tuple[str, list[Json]]:
        """A signature without `self`, and the generics that it needs for what is borrowed from that."""
        inputs = [f"a{place}: {self.type(one)}" for place, (_, one) in enumerate(signature["inputs"])]
        output = self.output(signature)
        generics = []
        if inputs and signature["inputs"][0][0] == "self" and ELIDED_LIFETIME.search(output):
            inputs[0] = ELIDED_LIFETIME.sub("'this ", inputs[0], count=1)
            output = ELIDED_LIFETIME.sub("'this ", output)
            generics.append({"params": [SELF_LIFETIME], "where_predicates": []})
        return f"({', '.join(inputs)}){output}", generics
