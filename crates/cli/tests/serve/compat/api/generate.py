"""Prints a Rust module that compiles only while crate `pelton` keeps its public API.

Run once per release, at its commit (written for rustdoc JSON format 57, Rust 1.95):

    export RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS='-Zunstable-options --output-format json'
    cargo doc --no-deps --lib --features pelton/server,pelton/cluster,pelton/stream
    python3 generate.py target/doc release_EARLIER.rs... > release_COMMIT.rs

Checks that the modules of earlier releases have already are left out.
"""

import json
import re
import sys
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

# Stands for a type that users can receive but cannot name.
UNNAMED = re.compile(r"«[^»]*»")
# Unstable traits, and `Drop`, which is an implementation detail.
IGNORED_TRAITS = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone", "Drop"}
# The items of these modules were at the root in earlier releases, so the earlier checks name them there.
MOVED = re.compile(
    r"(?<=pelton::)(balancing|consumers|diagnostics|error|pipeline|policy|producers"
    r"|receiving|sending|simulation|stats|storage|threading)::"
)
ID_FIELDS = {"id", "items", "impls", "implementations", "fields", "variants", "tuple"}
PRELUDE = {
    *("Option", "Result", "Vec", "String", "Box", "Send", "Sync", "Unpin", "Clone", "Copy", "Default", "Eq", "Ord"),
    *("PartialEq", "PartialOrd", "From", "Into", "AsRef", "Iterator", "IntoIterator", "Future", "Fn", "FnMut"),
}

items: dict[str, Any] = {}
names: dict[str, str] = {}
numbers = count()
earlier = "".join(Path(file).read_text() for file in sys.argv[2:])
earlier_checks = MOVED.sub("", re.sub(r"fn _\d+", "fn _", earlier))


def load(file: Path) -> None:
    """Adds a crate's items, with ids replaced by paths so that they are valid across crates."""
    crate = json.loads(file.read_text())

    def key(number: Any) -> str:
        entry = crate["paths"].get(str(number))
        return f"{entry['kind']} {'::'.join(entry['path'])}" if entry else f"{file.stem} {number}"

    def rewrite(node: Any, field: str = "") -> Any:
        if isinstance(node, dict):
            return {name: rewrite(value, name) for name, value in node.items()}
        if isinstance(node, list):
            return [rewrite(value, field) for value in node]
        is_id = isinstance(node, int) and field in ID_FIELDS
        return key(node) if is_id else node

    items.update({key(n): rewrite(item) for n, item in crate["index"].items() if item["crate_id"] == 0})


def tagged(node: Any) -> tuple[str, Any]:
    return (node, None) if isinstance(node, str) else next(iter(node.items()))


def exports(module: str, prefix: str) -> Iterator[tuple[str, str]]:
    for child in items[module]["inner"]["module"]["items"]:
        target = items[child]["inner"].get("use", items[child])
        if target["id"].startswith("module ") and target["id"] in items:
            yield from exports(target["id"], f"{prefix}::{target['name']}")
        else:
            yield f"{prefix}::{target['name']}", target["id"]


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


def path(node: Any) -> str:
    parts = node["id"].split()[1].split("::")
    if node["id"] in names:
        name = names[node["id"]]
    elif parts[0] in ("core", "alloc", "std"):
        module = "::".join(parts[1:3]) if parts[1] == "os" else parts[1]
        name = parts[-1] if parts[-1] in PRELUDE and module not in ("io", "fmt") else f"std::{module}::{parts[-1]}"
    elif parts[0].startswith("serde"):
        name = f"serde::{parts[-1]}"
    elif parts[0] == "hdrhistogram":
        name = "::".join(["pelton::metrics", *parts])
    elif parts[0] == "futures_core":
        name = f"futures_core::{parts[-1]}"
    else:
        return f"«{node['id']}»"
    if not node["args"]:
        return name
    kind, args = tagged(node["args"])
    if kind == "parenthesized":
        output = f" -> {rust(args['output'])}" if args["output"] else ""
        return f"{name}({', '.join(map(rust, args['inputs']))}){output}"
    return name + angled([*map(rust, args["args"]), *map(constraint, args["constraints"])])


def constraint(node: Any) -> str:
    kind, it = tagged(node["binding"])
    return f"{node['name']} = {rust(it)}" if kind == "equality" else f"{node['name']}: {' + '.join(map(rust, it))}"


def rust(node: Any) -> str:
    """Renders a type, a generic argument or a bound."""
    match tagged(node):
        case "primitive" | "generic" | "lifetime" | "outlives", name:
            return name
        case "type", it:
            return rust(it)
        case "resolved_path", it:
            return path(it)
        case "trait_bound", it:
            return "?" * (it["modifier"] == "maybe") + path(it["trait"])
        case "borrowed_ref", it:
            lifetime = f"{it['lifetime']} " if it["lifetime"] else ""
            target = re.sub(r"^dyn .* \+ .*", r"(\g<0>)", rust(it["type"]))
            return f"&{lifetime}{'mut ' * it['is_mutable']}{target}"
        case "slice", it:
            return f"[{rust(it)}]"
        case "array", it:
            return f"[{rust(it['type'])}; {it['len']}]"
        case "tuple", it:
            return f"({', '.join(map(rust, it))})"
        case "impl_trait", it:
            return "impl " + " + ".join(map(rust, it))
        case "dyn_trait", it:
            return "dyn " + " + ".join(path(bound["trait"]) for bound in it["traits"])
        case "function_pointer", {"sig": it}:
            output = f" -> {rust(it['output'])}" if it["output"] else ""
            return f"fn({', '.join(rust(kind) for _, kind in it['inputs'])}){output}"
        case "qualified_path", it:
            return f"{rust(it['self_type'])}::{it['name']}"
        case "use", it:
            return f"use<{', '.join(tagged(name)[1] for name in it)}>"
    raise ValueError(f"unsupported: {node}")


def check(generics: list[Any], arguments: str, body: str, output: str = "", qualifier: str = "") -> None:
    """Prints one function. It is type-checked and never called."""
    parameters, clauses = ["'s"] * ("&'s " in arguments), []
    for each in generics:
        for parameter in each["params"]:
            kind, it = tagged(parameter["kind"])
            if kind == "const":
                parameters.append(f"const {parameter['name']}: {rust(it['type'])}")
            elif not it.get("is_synthetic"):
                parameters.append(parameter["name"])
                clauses += [f"{parameter['name']}: {rust(bound)}" for bound in it.get("bounds", [])]
        for _, it in map(tagged, each["where_predicates"]):
            clauses += [f"{rust(it['type'])}: {rust(bound)}" for bound in it["bounds"]]
    parameters = sorted(dict.fromkeys(parameters), key=lambda name: name[0] != "'")
    tail = f" -> {output}" * bool(output) + f" where {', '.join(clauses)}" * bool(clauses)
    rest = UNNAMED.sub("_", f"{angled(parameters)}({arguments}){tail} {{ {body} }}")
    if MOVED.sub("", f"\n{qualifier}fn _{rest}\n") not in earlier_checks:
        print(f"{qualifier}fn _{next(numbers)}{rest}")


def inspect(reference: str, kind: str) -> str:
    """Returns statements that check the type of a value or, if it cannot be named, its fields."""
    statements = f"let _: *const {kind} = {reference}; "
    found = re.fullmatch(r"(Vec<|Option<)?«(struct [^»]*)»>?", kind)
    if found:
        value = f"{reference}.iter().next().unwrap()" if found[1] else reference
        for key in items[found[2]]["inner"]["struct"]["kind"].get("plain", {}).get("fields", []):
            statements += inspect(f"(&{value}.{items[key]['name']})", rust(items[key]["inner"]["struct_field"]))
    return statements


def function(callee: str, it: Any, outer: list[Any], owner: str = "") -> None:
    def resolved(node: Any) -> str:
        return re.sub(r"\bSelf\b", owner, rust(node))

    output = resolved(it["sig"]["output"]) if it["sig"]["output"] else ""
    declared, passed = [], []
    for index, (name, node) in enumerate(it["sig"]["inputs"]):
        kind = resolved(node)
        if name == "self" and re.match("&(?!')", kind) and re.search("&(?!')|'_", output):
            # A free function has no elision rule for `self`.
            kind = f"&'s {kind[1:]}"
            output = re.sub("&(?!')", "&'s ", output).replace("'_", "'s")
        if UNNAMED.search(kind):
            passed.append(f"any::<{kind}>()")
        else:
            declared.append(f"a{index}: {kind}")
            passed.append(f"a{index}")
    body = f"{callee}({', '.join(passed)})" + ".await" * it["header"]["is_async"]
    if UNNAMED.search(output):
        body, output = inspect(f"(&{body})", output), ""
    qualifier = "const " * it["header"]["is_const"] + "async " * it["header"]["is_async"]
    check([*outer, it["generics"]], ", ".join(declared), body, output, qualifier)


def pattern(name: str, item: Any) -> str:
    """Returns a match arm that names every field and its type, without `..` where the type permits that."""
    kind, it = tagged(tagged(item["inner"])[1]["kind"])
    if it is None:
        return f"{name} => {{}}"
    ids = it if kind == "tuple" else it["fields"] + [None] * it["has_stripped_fields"]
    fields = [items[field] for field in ids if field]
    bound = [f"{field['name']}: f{n}" for n, field in enumerate(fields)]
    bound += [".."] * (None in ids or "non_exhaustive" in item["attrs"])
    types = "".join(inspect(f"f{n}", rust(field["inner"]["struct_field"])) for n, field in enumerate(fields))
    return f"{name} {{ {', '.join(bound)} }} => {{ {types}}}"


def data_type(name: str, item: Any) -> None:
    kind, it = tagged(item["inner"])
    if kind == "struct":
        arms = [pattern(name, item)]
    else:
        arms = [pattern(f"{name}::{items[variant]['name']}", items[variant]) for variant in it["variants"]]
        arms += ["_ => {}"] * ("non_exhaustive" in item["attrs"])
    own = name + angled([parameter["name"] for parameter in it["generics"]["params"]])
    check([it["generics"]], f"it: &{own}", "match it {" + "".join(f"\n    {arm}" for arm in arms) + "\n}")
    traits: dict[tuple[str, str], list[str]] = {}
    for block in (items[key]["inner"]["impl"] for key in it["impls"]):
        if block["blanket_impl"] or block["is_negative"]:
            continue
        owner = rust(block["for"])
        members = [(items[key]["name"], *tagged(items[key]["inner"])) for key in block["items"]]
        if not block["trait"]:
            for member, kind, inner in members:
                if kind == "function":
                    function(f"{name}::{member}", inner, [block["generics"]], owner)
                else:
                    check([], "", f"let _: {rust(inner['type'])} = {name}::{member};".replace("Self", owner))
        elif block["trait"]["id"].split("::")[-1] not in IGNORED_TRAITS:
            types = [f"{member} = {rust(inner['type'])}" for member, kind, inner in members if kind == "assoc_type"]
            bound = (path(block["trait"]) + angled(types)).replace("><", ", ")
            if re.search("&(?!')", bound):
                bound = "for<'r> " + re.sub("&(?!')", "&'r ", bound)
            # The implementations of auto traits leave out the bounds of the type itself.
            lacks_bounds = block["is_synthetic"] and "trait_bound" in json.dumps(it["generics"])
            scopes = [it["generics"]] * lacks_bounds + [block["generics"]]
            if not UNNAMED.search(bound + owner):
                traits.setdefault((owner, json.dumps(scopes)), []).append(bound)
    for (owner, generics), bounds in traits.items():
        check(json.loads(generics), f"it: {owner}", "it", "impl " + " + ".join(bounds))


def sealed_trait(name: str, it: Any) -> None:
    """Checks the implementors of a trait that has no items, and that users cannot implement."""
    if it["items"]:
        raise ValueError(f"unsupported: the items of trait {name}")
    for block in (items[key]["inner"]["impl"] for key in it["implementations"]):
        # Users cannot name the bound of an implementation for all sealed types.
        if "::Sealed" not in json.dumps(block["generics"]):
            check([block["generics"]], f"it: {rust(block['for'])}", "it", f"impl {name}")


def main() -> None:
    for file in Path(sys.argv[1]).glob("pelton*.json"):
        load(file)
    public = sorted(exports("module pelton", "pelton"))
    for name, key in public:
        names.setdefault(key, name)
    print("// @generated by generate.py. Do not edit: an error here is a break of the public API.\n\nuse super::any;")
    for name, key in public:
        if f"use {name} as _;" not in earlier:
            print(f"\nuse {name} as _;")
        if key not in items:
            # Another crate's item.
            continue
        match tagged(items[key]["inner"]):
            case "struct" | "enum", _:
                data_type(name, items[key])
            case "function", it:
                function(name, it, [])
            case "trait", it:
                sealed_trait(name, it)
            case "constant", it:
                check([], "", name, rust(it["type"]).replace("&", "&'static "), "const ")
            case "type_alias", it:
                own = name + angled([parameter["name"] for parameter in it["generics"]["params"]])
                check([it["generics"]], f"it: {own}", f"let _: {rust(it['type'])} = it;")
            case other, _:
                raise ValueError(f"unsupported: {other} {name}")


if __name__ == "__main__":
    main()
