# SPDX-License-Identifier: Apache-2.0
"""Symbols, types, constants, sonames and the CMake package."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from releases import Release, run


def without_old_names(header: Path) -> str:
    """Drops the names of 0.1 from a header of 0.9, whose manual does not have them."""
    text = re.sub(r"HK_ALIASES\((\w+ [\w\[\]]+)[,;].*;\);", r"\1;", header.read_text())
    return re.sub(
        r"#if HK_API_VERSION < 200\n.*?(?=#else|#endif)", "#if 0\n", text, flags=re.DOTALL
    )


def declarations(release: Release) -> str:
    """Returns the stable headers without comments."""
    headers = [release.source / "include/hocket" / name for name in ("hocket.h", "train.h")]
    return re.sub(r"/\*.*?\*/", "", "".join(map(without_old_names, headers)), flags=re.DOTALL)


def abidiff(*arguments: object) -> str:
    command = ["abidiff", "--no-added-syms", "--no-show-locs", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode in (0, 4, 12), done.stderr  # equal, changed, incompatible
    return done.stdout


def test_no_symbol_is_removed(old: Release, new: Release) -> None:
    run("strip", "-g", "-o", "new.so", new.library)
    removed = re.findall(r"\[D\] .*?(hk_\w+)", abidiff(old.library, "new.so"))
    assert not [name for name in removed if name in declarations(old)]  # others are unstable


def test_types_only_grow(old: Release, new: Release) -> None:
    """Compares probe libraries: they have the type of each public function, and no private one."""
    text = declarations(old)
    prototypes = re.findall(r"^HK_API [^(]*?(hk_\w+)\(", text, re.MULTILINE)
    assert len(prototypes) > 60
    probes = "".join(f"__typeof__({name}) *probe_{name} = {name};\n" for name in prototypes)
    Path("probe.c").write_text("#include <hocket/train.h>\n" + probes)
    Path("hocket").mkdir()
    for name in "hocket.h", "train.h":
        Path("hocket", name).write_text(without_old_names(old.source / "include/hocket" / name))
    flags = ["-g", "-shared", "-fPIC", "probe.c"]
    run("cc", "-I.", *flags, "-o", "old.so", f"-L{old.build}", "-lhocket")
    report = abidiff("-l", "old.so", new.compile("new.so", *flags))
    extensible = "|".join(re.findall(r"struct (\w+) \{\s*size_t size;", text))
    allowed = re.compile(
        rf"|.* summary: .*|'struct ({extensible})' changed:|type size changed from .*"
        r"|\d+ data member insertions?:|'[^']*', at offset \d+ \(in bits\)"
    )
    assert all(allowed.fullmatch(line.strip()) for line in report.splitlines()), report


def test_constants_and_offsets(old: Release, new: Release) -> None:
    text = declarations(old)
    names = sorted(set(re.findall(r"\bHK_\w+", text)))
    no_value = r"_INIT$|HK_API|HK_VERSION|HK_(REDOP|ALIASES|FIELDS)$"
    values = [name for name in names if not re.search(no_value, name)]
    for struct, body in re.findall(r"struct (\w+) \{(.*?)\}", text, re.DOTALL):
        fields = re.findall(r"(\w+)(?:\[\d+\])?[,;]", re.sub(r"\)\(.*?\)", "", body))
        values += [f"offsetof({struct}, {field})" for field in fields]
    prints = "".join(f'printf("{value} %ld\\n", (long){value});\n' for value in values)
    Path("values.c").write_text(
        f"#include <hocket/train.h>\n#include <stdio.h>\nint main(void) {{\n{prints}}}\n"
    )
    expected = run(old.compile("old", "values.c"), **old.env)
    assert run(new.compile("new", "values.c"), **new.env) == expected


def test_installed(old: Release, new: Release, tmp_path: Path) -> None:
    prefix = tmp_path / "prefix"
    run("cmake", "--install", new.build, "--prefix", prefix)
    folder = next(prefix.rglob("libhocket.so")).parent
    example = old.source / "examples/all_reduce.c"
    new.launch(old.compile("binary", example), LD_LIBRARY_PATH=folder)

    # Folders such as /usr/local/lib are searched only by the sonames that ldconfig finds there.
    soname = re.findall(r"SONAME +(\S+)", run("objdump", "-p", old.library))[0]
    assert f"\t{soname} -> " in run("/sbin/ldconfig", "-n", "-v", folder)

    Path("CMakeLists.txt").write_text(
        "cmake_minimum_required(VERSION 3.16)\nproject(user C)\n"
        f"find_package(hocket {old.version} REQUIRED)\n"
        f"find_package(hocket {new.version} REQUIRED)\n"
        f'add_executable(user "{example}")\ntarget_link_libraries(user hocket::hocket)\n'
    )
    run("cmake", "-S", ".", "-B", "user", "-G", "Ninja", f"-DCMAKE_PREFIX_PATH={prefix}")
    run("ninja", "-C", "user")
    new.launch("user/user", LD_LIBRARY_PATH=folder)
