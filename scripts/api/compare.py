#!/usr/bin/env python3
"""Compares public items with those of a release. JSON is a directory with the output of rustdoc.

    compare.py JSON         prints the list of the items: path, hash of the signature, and the members of a closed type
    compare.py JSON LIST    compares them with the list of a release

- Each old item is still there, under each of its paths, with the same signature and traits.
- A type that programs can construct or match completely, or a trait that they can implement, has the same members.
- A new type is not of that kind, so that it can grow, unless its module is hidden from the documentation.

Unlike cargo-semver-checks, this follows re-exports from one crate to another, and compares the types in signatures.
"""

import hashlib
import json
import sys
from collections.abc import Iterator
from pathlib import Path

# The version of the JSON that Rust 1.95 writes.
FORMAT = 57
# Modules that exist for the tests of this repository.
OF_TESTS = {"harness", "mutation"}
# The compiler implements them, and no program can name them.
UNSTABLE_TRAITS = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone"}


class Version:
    """The public items of all crates, by each path that a program can write."""

    def __init__(self, directory):
        self.crates = {file.stem: json.loads(file.read_text()) for file in Path(directory).glob("*.json")}
        self.signatures = {}
        # The members of each type to which none can be added.
        self.closed = {}
        # The paths of each item.
        self.aliases = {}
        self.hidden_modules = []
        self.definitions = {}
        for name, crate in self.crates.items():
            if crate["format_version"] != FORMAT:
                sys.exit(f"test-api: unknown JSON format {crate['format_version']} of rustdoc: use Rust 1.95")
            for number, summary in crate["paths"].items():
                if number in crate["index"]:
                    self.definitions[summary["kind"], *summary["path"]] = (name, number)
        for name, crate in self.crates.items():
            self.add(name, crate["root"], name)

    def item(self, crate, number):
        return self.crates[crate]["index"][str(number)]

    def plain(self, crate, value):
        """Returns a part of the JSON without what changes when code is moved."""
        if isinstance(value, list):
            return [self.plain(crate, part) for part in value]
        if not isinstance(value, dict):
            return value
        if "path" in value and "id" in value:
            path = self.crates[crate]["paths"].get(str(value["id"]), {}).get("path", value["path"].split("::"))
            is_own = path[0] in self.crates or path[0] in ("crate", "super") or len(path) == 1
            return [path[-1] if is_own else f"{path[0]}::{path[-1]}", self.plain(crate, value["args"])]
        return {key: self.plain(crate, part) for key, part in value.items()}

    def add(self, crate, number, path):
        if OF_TESTS & set(path.split("::")):
            return
        item = self.item(crate, number)
        [(kind, inner)] = item["inner"].items()
        self.aliases.setdefault((crate, str(number)), []).append(path)
        signature = inner
        if kind == "module":
            signature = None
            if {"other": "#[doc(hidden)]"} in item["attrs"]:
                self.hidden_modules.append(f"{path}::")
            self.add_contents(crate, inner, path)
        elif kind in ("struct", "enum", "variant"):
            signature = [inner.get("generics"), inner.get("discriminant")]
            self.add_members(crate, item, path)
            self.add_implementations(crate, inner.get("impls", []), path)
        elif kind == "trait":
            signature = [inner["generics"], inner["bounds"], inner["is_dyn_compatible"]]
            self.add_trait_items(crate, inner, path)
        elif kind == "function":
            inputs = [type_ for _name, type_ in inner["sig"]["inputs"]]
            header = [inner["header"]["is_async"], inner["header"]["is_unsafe"]]
            signature = [inner["generics"], inputs, inner["sig"]["output"], header]
            if inner["header"]["is_const"]:
                self.signatures[f"{path} as const fn"] = None
        elif kind in ("constant", "static", "assoc_const"):
            signature = inner["type"]
        self.signatures[path] = [kind, self.plain(crate, signature)]

    def add_contents(self, crate, module, path):
        for number in module["items"]:
            item = self.item(crate, number)
            export = item["inner"].get("use")
            if not export:
                self.add(crate, number, f"{path}::{item['name']}")
            elif not (origin := self.origin(crate, export["id"])):
                self.signatures[f"{path}::{export['name']}"] = "of a dependency"
            elif export["is_glob"]:
                self.add_contents(origin[0], self.item(*origin)["inner"]["module"], path)
            else:
                self.add(*origin, f"{path}::{export['name']}")

    def origin(self, crate, number):
        """Returns the crate and the number of a re-exported item."""
        if str(number) in self.crates[crate]["index"]:
            return crate, number
        summary = self.crates[crate]["paths"][str(number)]
        return self.definitions.get((summary["kind"], *summary["path"]))

    def add_members(self, crate, item, path):
        [(kind, inner)] = item["inner"].items()
        if kind == "enum":
            members = inner["variants"] + [None] * inner["has_stripped_variants"]
        elif isinstance(inner["kind"], str):
            members = []
        elif "tuple" in inner["kind"]:
            members = inner["kind"]["tuple"]
        else:
            [named] = inner["kind"].values()
            members = named["fields"] + [None] * named["has_stripped_fields"]
        # None is a private member.
        names = {number: self.item(crate, number)["name"] for number in members if number is not None}
        for number, name in names.items():
            self.add(crate, number, f"{path}::{name}" if kind == "enum" else f"{path}.{name}")
        if None not in members and "non_exhaustive" not in item["attrs"]:
            self.closed[path] = set(names.values())

    def add_trait_items(self, crate, trait, path):
        self.closed[path] = set()
        for number in trait["items"]:
            item = self.item(crate, number)
            self.add(crate, number, f"{path}::{item['name']}")
            [inner] = item["inner"].values()
            default = "type" if "assoc_type" in item["inner"] else "value"
            if not inner.get("has_body") and inner.get(default) is None:
                self.closed[path].add(item["name"])

    def add_implementations(self, crate, numbers, path):
        for number in numbers:
            block = self.item(crate, number)["inner"]["impl"]
            if not block["trait"]:
                for member in block["items"]:
                    self.add(crate, member, f"{path}::{self.item(crate, member)['name']}")
            elif not block["blanket_impl"] and not block["is_negative"]:
                name, arguments = self.plain(crate, block["trait"])
                if name.split("::")[-1] not in UNSTABLE_TRAITS:
                    details = json.dumps([arguments, self.plain(crate, block["for"])]) if arguments else ""
                    self.signatures[f"{path} as {name} {details}".strip()] = None


def digest(signature: object) -> str:
    return hashlib.sha256(json.dumps(signature, sort_keys=True).encode()).hexdigest()[:8]


def lines(version: Version) -> Iterator[str]:
    for path, signature in sorted(version.signatures.items()):
        members = ["{" + ",".join(sorted(version.closed[path])) + "}"] if path in version.closed else []
        yield "\t".join([path, digest(signature), *members])


def findings(old: dict[str, list[str]], new: Version) -> Iterator[str]:
    for path, (signature, *members) in old.items():
        if path not in new.signatures:
            yield f"{path}: removed"
        elif digest(new.signatures[path]) != signature:
            yield f"{path}: signature changed"
        elif members and path not in new.closed:
            yield f"{path}: has become non_exhaustive, or has a private member"
        elif members and (added := new.closed[path] - set(members[0][1:-1].split(","))):
            yield f"{path}: new member {', '.join(sorted(added))}"
    for paths in new.aliases.values():
        if all(path.startswith(tuple(new.hidden_modules)) for path in paths):
            continue
        is_new = not any(path in old for path in paths)
        if is_new and paths[0] in new.closed and new.signatures[paths[0]][0] in ("struct", "enum"):
            yield f"{min(paths)}: new type without #[non_exhaustive]"


def main() -> None:
    new = Version(sys.argv[1])
    if len(sys.argv) == 2:
        print(*lines(new), sep="\n")
        return
    old = {path: rest for path, *rest in (line.split("\t") for line in Path(sys.argv[2]).read_text().splitlines())}
    if not old:
        sys.exit(f"test-api: no public items in '{sys.argv[2]}'")
    found = sorted(findings(old, new))
    print(*found, f"{len(old)} public items compared, {len(found)} findings", sep="\n")
    sys.exit(bool(found))


main()
