#!/usr/bin/env python3
"""Turns the rustdoc JSON of a release into Rust that compiles as long as its API is intact.

Usage: rust_api.py VERSION JSON_DIR

Appends the release's new public paths to recorded/paths.rs and replaces recorded/signatures.rs.
The macros in the output are defined in src/lib.rs. `record` calls this script.
"""

import json
import re
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any
Key = tuple[str, int]  # A crate's name and an item's id in it.

RECORDED = Path(__file__).parent / "recorded"
FORMAT_VERSION = 57
# Crates that serve only the workspace, and can change in any release.
INTERNAL_CRATES = {"ankusa_releases", "ankusa_ring", "ankusa_sha256", "ankusa_sim"}
# Tools for tests and benchmarks. They keep their recorded paths, and get no new ones.
TOOL_CRATES = {"ankusa_bench", "ankusa_drills", "ankusa_fuzzing", "ankusa_harness"}
ELIDED = re.compile(r"&(?!')|'_")
TYPE_KINDS = {"struct", "enum", "trait", "type_alias"}
AUTO_TRAITS = {"Send", "Sync"}
# Unstable, or implemented by a derive for its own use.
IGNORED_TRAITS = {"StructuralPartialEq", "TrivialClone", "Drop"}
# A type alias declares no bounds, but a function that uses it needs them.
ALIAS_BOUNDS = {"D": "D: ankusa_wal::Disk"}
# These functions are const only without the feature `mutations`, which the gate enables.
NOT_ALWAYS_CONST = "ankusa_wal::mutations"
PRELUDE = set(
    """AsMut AsRef Box Clone Copy Default Eq ExactSizeIterator Extend Fn FnMut FnOnce AsyncFn
    AsyncFnMut AsyncFnOnce From FromIterator Future Into IntoIterator Iterator Option Ord PartialEq
    PartialOrd Result Send Sized String Sync TryFrom Unpin Vec""".split()
)
# Rustdoc names an item of another project by the module that defines it, which is often private.
# The first matching pattern gives its public path.
EXTERNAL_PATHS = [
    (r"(?:core|std)::(sync::(?:atomic|mpsc)|os::fd)::(?:.*::)?(\w+)", r"std::\1::\2"),
    (r"(?:core|alloc|std)::(\w+)::(?:.*::)?(\w+)", r"std::\1::\2"),
    (r"clap_builder::.*::(\w+)", r"clap::\1"),
    (r"serde_core::.*::(DeserializeOwned)", r"serde::de::\1"),
    (r"serde_core::.*::(\w+)", r"serde::\1"),
    (r"futures_io::.*::(\w+)", r"futures_lite::\1"),
    (r"http_body::(\w+)", r"hyper::body::\1"),
    (r"tracing_core::.*::(LevelFilter)", r"tracing::metadata::\1"),
    (r"tracing_subscriber::(\w+)::(?:.*::)?(\w+)", r"tracing_subscriber::\1::\2"),
    (r"(\w+)::(?:.*::)?(\w+)", r"\1::\2"),
]


class Unnameable(Exception):
    """A type that has no public path, so that no other program can name it."""


def tagged(value: Json) -> tuple[str, Json]:
    """Splits a serialized enum into its variant and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


class Api:
    """The public items of all crates, and every path that leads to each."""

    def __init__(self, directory: Path) -> None:
        self.known = known_paths((RECORDED / "paths.rs").read_text())
        files = sorted(directory.glob("ankusa_*.json"))
        self.crates = {file.stem: json.loads(file.read_text()) for file in files}
        if {crate["format_version"] for crate in self.crates.values()} != {FORMAT_VERSION}:
            sys.exit(f"{directory} does not contain rustdoc JSON of format {FORMAT_VERSION}")
        self.definitions = {
            (entry["kind"], *entry["path"]): (name, int(id_))
            for name, crate in self.crates.items()
            for id_, entry in crate["paths"].items()
            if entry["crate_id"] == 0
        }
        self.modules: dict[str, set[str]] = defaultdict(set)
        self.paths: dict[Key, str] = {}
        # Documented paths come first, so that an item is known by its shortest documented path.
        for with_hidden in (False, True):
            self.walk(with_hidden)

    def item(self, key: Key) -> Json:
        return self.crates[key[0]]["index"].get(str(key[1]))

    def resolve(self, crate: str, id_: int) -> Key | None:
        """Finds an item in the crate that defines it, if that crate is in the workspace."""
        entry = self.crates[crate]["paths"].get(str(id_))
        if entry is None or entry["crate_id"] == 0:
            return (crate, id_)
        return self.definitions.get((entry["kind"], *entry["path"]))

    def members(self, module: Key, with_hidden: bool) -> dict[tuple[str, str], Key | None]:
        """The public items of a module by name and kind. An item shadows one from a glob."""
        named: dict[tuple[str, str], Key | None] = {}
        globbed: dict[tuple[str, str], Key | None] = {}
        for id_ in self.item(module)["inner"]["module"]["items"]:
            item = self.item((module[0], id_))
            if item["visibility"] != "public":
                continue
            if not with_hidden and {"other": "#[doc(hidden)]"} in item["attrs"]:
                continue
            kind, inner = tagged(item["inner"])
            if kind != "use":
                named[item["name"], kind] = (module[0], id_)
                continue
            target = self.resolve(module[0], inner["id"])
            definition = target and self.item(target)
            if not inner["is_glob"]:
                kind = tagged(definition["inner"])[0] if definition else "external"
                named[inner["name"], kind] = target if definition else None
            elif target and definition:
                globbed |= self.members(target, with_hidden)
            else:
                sys.exit(f"cannot resolve `pub use {inner['source']}::*` in {module[0]}")
        return globbed | named

    def walk(self, with_hidden: bool) -> None:
        queue = deque((name, (name, crate["root"])) for name, crate in self.crates.items() if name not in INTERNAL_CRATES)
        while queue:
            path, module = queue.popleft()
            for (name, kind), key in sorted(self.members(module, with_hidden).items()):
                if (name, kind) == ("internal", "module"):
                    continue
                if path.partition("::")[0] in TOOL_CRATES and (path, name) not in self.known:
                    continue
                self.modules[path].add(name)
                if key:
                    self.paths.setdefault(key, f"{path}::{name}")
                if key and kind == "module":
                    queue.append((f"{path}::{name}", key))


class Names:
    """Chooses short names for types, and collects the imports that they need."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.counts = Counter(path.rpartition("::")[2] for path in api.paths.values())
        self.imports: dict[str, str] = {}

    def of(self, crate: str, id_: int, module: str) -> str:
        key = self.api.resolve(crate, id_)
        if key in self.api.paths:
            return self.shorten(self.api.paths[key], module)
        path = "::".join(self.api.crates[crate]["paths"].get(str(id_), {}).get("path", []))
        if key or path.startswith("ankusa_"):
            raise Unnameable(path)
        pattern, public = next(row for row in EXTERNAL_PATHS if re.fullmatch(row[0], path))
        path = re.sub(f"^{pattern}$", public, path)
        parent, _, name = path.rpartition("::")
        if name in PRELUDE and parent.startswith("std::") and parent not in ("std::io", "std::fmt"):
            return name
        return path if self.counts[name] or name in ("Error", "Write") else self.imported(path)

    def shorten(self, path: str, module: str) -> str:
        parent, _, name = path.rpartition("::")
        if self.counts[name] == 1 and len(name) > 1:
            return self.imported(path)
        return f"m::{name}" if parent == module else path

    def imported(self, path: str) -> str:
        name = path.rpartition("::")[2]
        is_free = name not in PRELUDE and self.imports.setdefault(name, path) == path
        return name if is_free else path


@dataclass
class Printer:
    """Prints types and generics as Rust, within a block that imports `module` as `m`."""

    names: Names
    crate: str
    module: str
    self_type: str = "Self"

    def path(self, path: Json, extra: Iterable[str] = ()) -> str:
        return self.names.of(self.crate, path["id"], self.module) + self.args(path["args"], extra)

    def args(self, args: Json, extra: Iterable[str] = ()) -> str:
        if not args:
            return angled(extra)
        kind, inner = tagged(args)
        if kind == "parenthesized":
            return f"({', '.join(map(self.type, inner['inputs']))}){self.output(inner['output'])}"
        parts = []
        for kind, arg in map(tagged, inner["args"]):
            parts.append(self.type(arg) if kind == "type" else arg["expr"] if kind == "const" else arg)
        for constraint in inner["constraints"]:
            kind, binding = tagged(constraint["binding"])
            if kind == "equality":
                parts.append(f"{constraint['name']} = {self.type(binding['type'])}")
            else:
                parts.append(f"{constraint['name']}: {self.bounds(binding)}")
        return angled([*parts, *extra])

    def output(self, type_: Json) -> str:
        return f" -> {self.type(type_)}" if type_ else ""

    def binder(self, params: list[Json]) -> str:
        return f"for{angled(param['name'] for param in params)} " if params else ""

    def bounds(self, bounds: list[Json]) -> str:
        parts = []
        for kind, bound in map(tagged, bounds):
            if kind == "trait_bound":
                maybe = "?" if bound["modifier"] == "maybe" else ""
                parts.append(self.binder(bound["generic_params"]) + maybe + self.path(bound["trait"]))
            elif kind == "use":
                parts.append(f"use<{', '.join(tagged(arg)[1] for arg in bound)}>")
            else:
                parts.append(bound)
        return " + ".join(parts)

    def type(self, type_: Json) -> str:
        kind, inner = tagged(type_)
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "generic":
                return self.self_type if inner == "Self" else str(inner)
            case "primitive":
                return "!" if inner == "never" else str(inner)
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' if len(inner) == 1 else ''})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                parts = [self.binder(t["generic_params"]) + self.path(t["trait"]) for t in inner["traits"]]
                return "dyn " + " + ".join(parts + ([inner["lifetime"]] if inner["lifetime"] else []))
            case "function_pointer":
                inputs = ", ".join(self.type(t) for _, t in inner["sig"]["inputs"])
                return f"{self.binder(inner['generic_params'])}fn({inputs}){self.output(inner['sig']['output'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "borrowed_ref":
                target = self.type(inner["type"])
                if target.startswith(("dyn ", "impl ")) and " + " in target:
                    target = f"({target})"
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] else ""
                return f"&{lifetime}{'mut ' if inner['is_mutable'] else ''}{target}"
            case "qualified_path":
                owner = self.type(inner["self_type"])
                if inner["trait"] and inner["trait"]["path"]:
                    owner = f"<{owner} as {self.path(inner['trait'])}>"
                return f"{owner}::{inner['name']}{self.args(inner['args'])}"
        raise ValueError(f"unsupported type: {type_}")

    def params(self, generics: Json) -> list[str]:
        """The generic parameters with their bounds, without those that `impl Trait` introduces."""
        parts = []
        for param in generics["params"]:
            kind, inner = tagged(param["kind"])
            if kind == "const":
                parts.append(f"const {param['name']}: {self.type(inner['type'])}")
            elif not inner.get("is_synthetic"):
                bounds = " + ".join(inner["outlives"]) if kind == "lifetime" else self.bounds(inner["bounds"])
                parts.append(f"{param['name']}: {bounds}" if bounds else param["name"])
        return parts

    def where(self, *generics: Json) -> str:
        parts = []
        for kind, inner in (tagged(p) for g in generics for p in g["where_predicates"]):
            if kind == "lifetime_predicate":
                parts.append(f"{inner['lifetime']}: {' + '.join(inner['outlives'])}")
            else:
                subject = self.binder(inner["generic_params"]) + self.type(inner["type"])
                parts.append(f"{subject}: {self.bounds(inner['bounds'])}")
        return f" where {', '.join(parts)}" if parts else ""


def with_lifetime(type_: str, lifetime: str) -> str:
    """Names the elided lifetimes of a type."""
    return ELIDED.sub(lambda elided: f"&{lifetime} " if elided[0] == "&" else lifetime, type_)


def param_name(param: str) -> str:
    return param.removeprefix("const ").partition(":")[0]


def declared(params: list[str]) -> str:
    return angled(sorted(params, key=lambda param: not param.startswith("'")))


def qualifiers(function: Json) -> str:
    return "".join(f"{word} " for word in ("const", "async", "unsafe") if function["header"][f"is_{word}"])


def function_check(p: Printer, item: Json, owner: str, outer: list[str], outer_generics: list[Json]) -> str:
    """A function pointer of the released type or, if there is no such type, a forwarding function."""
    function = item["inner"]["function"]
    own = p.params(function["generics"])
    params = outer + own
    inputs = [p.type(type_) for _, type_ in function["sig"]["inputs"]]
    output = p.output(function["sig"]["output"])
    has_receiver = inputs and function["sig"]["inputs"][0][0] == "self" and "&" in inputs[0]
    if has_receiver and ELIDED.search(output) and len(ELIDED.findall(" ".join(inputs))) > 1:
        # Outside a method, elision does not prefer the receiver's lifetime.
        params = ["'this", *params]
        inputs[0] = inputs[0].replace("&", "&'this ", 1)
        output = with_lifetime(output, "'this")
    callee = f"{owner}::{item['name']}"
    if not params and not qualifiers(function) and "impl " not in " ".join([*inputs, output]):
        return f"let _: fn({', '.join(inputs)}){output} = {callee};"
    names = [chr(ord("a") + at) for at in range(len(inputs))]
    explicit = angled(param_name(param) for param in own if not param.startswith("'"))
    call = f"{callee}{explicit and '::'}{explicit}({', '.join(names)})"
    if function["header"]["is_async"]:
        call += ".await"
    arguments = ", ".join(f"{name}: {type_}" for name, type_ in zip(names, inputs))
    where = p.where(*outer_generics, function["generics"])
    return f"{{ {qualifiers(function)}fn x{declared(params)}({arguments}){output}{where} {{ {call} }} }}"


class Signatures:
    """Generates the checks of one module's items."""

    def __init__(self, names: Names, module: str) -> None:
        self.names, self.api, self.module = names, names.api, module
        self.lines: list[str] = []

    def add(self, key: Key) -> None:
        item, path = self.api.item(key), self.api.paths[key]
        kind, inner = tagged(item["inner"])
        self.crate, self.path = key[0], path
        p = Printer(self.names, key[0], self.module)
        local = path.rpartition("::")[2]
        name = self.names.shorten(path, self.module) if kind in TYPE_KINDS else f"m::{local}"
        try:
            match kind:
                case "function":
                    inner["header"]["is_const"] &= self.module != NOT_ALWAYS_CONST
                    self.lines.append(function_check(p, item | {"name": local}, "m", [], []))
                case "constant":
                    self.lines.append(f"const _: {p.type(inner['type'])} = {name};")
                case "static":
                    self.lines.append(f"let _: &{p.type(inner['type'])} = &{name};")
                case "type_alias":
                    params = [ALIAS_BOUNDS.get(param, param) for param in p.params(inner["generics"])]
                    alias = name + angled(map(param_name, params))
                    generics = declared(["'this", *params])
                    self.lines.append(
                        f"{{ fn x{generics}(a: &'this {alias}) -> &'this ({p.type(inner['type'])}) {{ a }} }}"
                    )
                case "struct" | "enum":
                    self.data_type(p, item, name)
                case "trait":
                    self.trait(p, inner, name)
        except Unnameable as error:
            self.unchecked(path, error)

    def unchecked(self, what: str, error: Unnameable) -> None:
        print(f"not checked: {what} uses {error}, which has no public path", file=sys.stderr)

    def items(self, ids: list[int | None]) -> Iterator[Json]:
        return (self.api.item((self.crate, id_)) for id_ in ids if id_ is not None)

    def field_type(self, p: Printer, field: Json) -> str:
        try:
            return p.type(field["inner"]["struct_field"])
        except Unnameable as error:
            self.unchecked(f"field {field['name']} of {self.path}", error)
            return "_"

    def fields(self, p: Printer, ids: list[int | None]) -> str:
        return ", ".join(f"{field['name']}: {self.field_type(p, field)}" for field in self.items(ids))

    def data_type(self, p: Printer, item: Json, name: str) -> None:
        kind, inner = tagged(item["inner"])
        params = p.params(inner["generics"])
        arguments = angled(map(param_name, params))
        p.self_type = name + arguments
        head = f"[{', '.join(params)}] " if params else ""
        head += name + (arguments and "::") + arguments
        is_closed = "non_exhaustive" not in item["attrs"]
        if kind == "enum":
            variants = ", ".join(self.variant(p, variant) for variant in self.items(inner["variants"]))
            self.lines.append(f"{'exhaustive' if is_closed else 'variants'}!({head} {{ {variants} }});")
        else:
            shape, content = tagged(inner["kind"])
            ids = content["fields"] if shape == "plain" else content or []
            is_closed &= None not in ids and not (shape == "plain" and content["has_stripped_fields"])
            fields = self.fields(p, ids)
            if is_closed or fields:
                self.lines.append(f"{'literal' if is_closed else 'fields'}!({head} {{ {fields} }});")
        self.impls(p, inner, params)

    def variant(self, p: Printer, variant: Json) -> str:
        shape, content = tagged(variant["inner"]["variant"]["kind"])
        if shape == "tuple":
            return f"{variant['name']}({', '.join(self.field_type(p, field) for field in self.items(content))})"
        if shape == "struct":
            return f"{variant['name']} {{ {self.fields(p, content['fields'])} }}"
        return str(variant["name"])

    def impls(self, owner: Printer, definition: Json, type_params: list[str]) -> None:
        traits: dict[tuple[str, str, str], list[str]] = defaultdict(list)
        for impl in (item["inner"]["impl"] for item in self.items(definition["impls"])):
            trait = impl["trait"] and impl["trait"]["path"].rpartition("::")[2]
            if impl["blanket_impl"] or impl["is_negative"] or trait in IGNORED_TRAITS:
                continue
            if impl["is_synthetic"] and trait not in AUTO_TRAITS:
                continue
            try:
                p = Printer(self.names, self.crate, self.module, owner.type(impl["for"]))
                params = p.params(impl["generics"])
                if impl["is_synthetic"]:
                    params = type_params
                if not trait:
                    if "'_" in p.self_type:
                        p.self_type, params = p.self_type.replace("'_", "'any"), ["'any", *params]
                    self.methods(p, impl, params)
                    continue
                bound = p.path(impl["trait"], self.associated_types(p, impl))
                if ELIDED.search(bound):
                    bound, params = with_lifetime(bound, "'any"), ["'any", *params]
                traits[", ".join(params), p.self_type, p.where(impl["generics"])].append(bound)
            except Unnameable as error:
                self.unchecked(f"an impl of {self.path}", error)
        for (generics, type_, where), bounds in traits.items():
            head = f"[{generics}] [{where.strip()}] " if generics else ""
            self.lines.append(f"implements!({head}{type_}: {' + '.join(sorted(bounds))});")

    def associated_types(self, p: Printer, impl: Json) -> Iterator[str]:
        for item in self.items(impl["items"]):
            definition = item["inner"].get("assoc_type")
            if definition and not definition["generics"]["params"]:
                try:
                    yield f"{item['name']} = {p.type(definition['type'])}"
                except Unnameable as error:
                    self.unchecked(f"{self.path}::{item['name']}", error)

    def methods(self, p: Printer, impl: Json, params: list[str]) -> None:
        owner = f"<{p.self_type}>" if "<" in p.self_type else p.self_type
        for item in self.items(impl["items"]):
            if item["visibility"] != "public":
                continue
            try:
                if "function" in item["inner"]:
                    self.lines.append(function_check(p, item, owner, params, [impl["generics"]]))
                else:
                    type_ = p.type(item["inner"]["assoc_const"]["type"])
                    check = f"let _: {type_} = {owner}::{item['name']};"
                    self.lines.append(f"{{ fn x{declared(params)}() {{ {check} }} }}" if params else check)
            except Unnameable as error:
                self.unchecked(f"the signature of {self.path}::{item['name']}", error)
                self.lines.append(f"let _ = {owner}::{item['name']};")

    def trait(self, p: Printer, trait: Json, name: str) -> None:
        """Calls every method, and implements the trait with only the required items."""
        own = p.params(trait["generics"])
        name += angled(map(param_name, own))
        params = [*own, f"This: {name}"]
        caller = Printer(self.names, self.crate, self.module, "This")
        required = []
        for item in self.items(trait["items"]):
            kind, inner = tagged(item["inner"])
            if kind == "function":
                try:
                    self.lines.append(function_check(caller, item, f"<This as {name}>", params, []))
                except Unnameable as error:
                    print(f"not checked: {name}::{item['name']} uses {error}, which has no public path", file=sys.stderr)
                if not inner["has_body"]:
                    required.append(self.required_method(p, item))
            elif kind == "assoc_type":
                own_params = p.params(inner["generics"])
                arguments = angled(map(param_name, own_params))
                value = f"This::{item['name']}{arguments}{p.where(inner['generics'])}"
                required.append(f"type {item['name']}{angled(own_params)} = {value};")
            elif inner["value"] is None:
                required.append(f"const {item['name']}: {p.type(inner['type'])} = This::{item['name']};")
        supertraits = f" where Self: {p.bounds(trait['bounds'])}" if trait["bounds"] else ""
        self.lines.append(f"impl{declared(params)} {name} for Implementor<This>{supertraits} {{")
        self.lines += [f"  {line}" for line in required] + ["}"]
        if trait["is_dyn_compatible"] and not own and not any(line.startswith("type ") for line in required):
            self.lines.append(f"let _: &dyn {name};")

    def required_method(self, p: Printer, item: Json) -> str:
        function = item["inner"]["function"]
        inputs = ", ".join(f"{'self' if name == 'self' else '_'}: {p.type(t)}" for name, t in function["sig"]["inputs"])
        output = p.output(function["sig"]["output"])
        body = "async { any() }" if output.startswith(" -> impl Future") else "any()"
        generics = function["generics"]
        head = f"{qualifiers(function)}fn {item['name']}{declared(p.params(generics))}"
        return f"{head}({inputs}){output}{p.where(generics)} {{ {body} }}"


def signatures(api: Api, version: str) -> str:
    names = Names(api)
    modules: dict[str, Signatures] = {}
    for key, path in sorted(api.paths.items(), key=lambda entry: entry[1]):
        module = path.rpartition("::")[0]
        modules.setdefault(module, Signatures(names, module)).add(key)
    imports: dict[str, list[str]] = defaultdict(list)
    for name, path in sorted(names.imports.items()):
        imports[path.rpartition("::")[0]].append(name)
    lines = [f"// The Rust API of release {version}. Generated by drills/releases/record. Do not edit."]
    lines += [f"use {module}::{{{', '.join(items)}}};" for module, items in sorted(imports.items())]
    for module, checks in sorted(modules.items()):
        if checks.lines:
            lines += [f"fn {module.replace('::', '__')}() {{ use {module} as m;", *checks.lines, "}"]
    return "\n".join(lines) + "\n"


def known_paths(recorded: str) -> set[tuple[str, str]]:
    return {
        (module, name)
        for module, names in re.findall(r"^paths!\((\S+) \{ (.*) \}\);$", recorded, re.MULTILINE)
        for name in names.split()
    }


def new_paths(api: Api) -> Iterator[str]:
    for module, names in sorted(api.modules.items()):
        if new := sorted(name for name in names if (module, name) not in api.known):
            yield f"paths!({module} {{ {' '.join(new)} }});\n"


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    version, api = sys.argv[1], Api(Path(sys.argv[2]))
    (RECORDED / "signatures.rs").write_text(signatures(api, version))
    paths = RECORDED / "paths.rs"
    recorded = paths.read_text()
    if added := "".join(new_paths(api)):
        paths.write_text(f"{recorded}\n// Since {version}\n{added}")


if __name__ == "__main__":
    main()
