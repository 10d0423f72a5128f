"""Bundles the prebuilt binary $PRIMER_WHEEL_PROGRAM into the wheel, and tags the wheel with its platform."""

import os
import re
from collections.abc import Set
from pathlib import Path
from typing import Any

from elftools.common.exceptions import ELFError
from elftools.elf.constants import E_FLAGS
from elftools.elf.elffile import ELFFile
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ARCHITECTURES = {("EM_X86_64", 64): "x86_64", ("EM_AARCH64", 64): "aarch64", ("EM_ARM", 32): "armv7l"}
# Libraries that every manylinux system has.
SYSTEM_LIBRARY = re.compile(r"(lib(c|m|dl|rt|util|pthread|gcc_s)|ld-linux[\w-]*)\.so\.\d")
# Installers know no older manylinux tag for ARM.
GLIBC_MINOR_MIN = 17


class ProgramHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        program = Path(os.environ.get("PRIMER_WHEEL_PROGRAM", ""))
        if not (program.is_absolute() and program.is_file() and os.access(program, os.X_OK)):
            raise ValueError("PRIMER_WHEEL_PROGRAM must be the absolute path of a `primer` executable")
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{read_platform(program)}"
        build_data["shared_scripts"] = {str(program): "primer"}
        # `cargo xtask release` puts the licences of the dependencies beside the program.
        licenses = [*Path(self.root).parents[1].glob("LICENSE-*"), *program.parent.glob("THIRD-PARTY-LICENSES")]
        build_data["extra_metadata"] = {str(file): file.name for file in licenses}


def read_platform(program: Path) -> str:
    """Returns the platform tag of an ELF file."""
    with program.open("rb") as file:
        try:
            elf = ELFFile(file)
        except ELFError as error:
            raise ValueError(f"{program} is not a Linux ELF executable") from error
        architecture = ARCHITECTURES.get((elf["e_machine"], elf.elfclass))
        is_soft_float = architecture == "armv7l" and not elf["e_flags"] & E_FLAGS.EF_ARM_ABI_FLOAT_HARD
        if architecture is None or is_soft_float or not elf.little_endian:
            raise ValueError(f"{program} must be built for amd64, arm64 or hard-float armv7")
        libraries = {tag.needed for table in elf.iter_segments("PT_DYNAMIC") for tag in table.iter_tags("DT_NEEDED")}
        versions = {
            version.name
            for table in elf.iter_sections("SHT_GNU_verneed")
            for _, of_library in table.iter_versions()
            for version in of_library
        }
    return platform_tag(architecture, libraries, versions)


def platform_tag(architecture: str, libraries: Set[str], versions: Set[str]) -> str:
    """Returns the tag of a program that needs these shared libraries and symbol versions (PEP 600 and 656)."""
    if not libraries:
        return f"manylinux_2_{GLIBC_MINOR_MIN}_{architecture}.musllinux_1_1_{architecture}"
    if "GLIBC_ABI_DT_RELR" in versions:
        versions = versions | {"GLIBC_2.36"}
    minors = [int(found[1]) for name in versions if (found := re.match(r"GLIBC_2\.(\d+)", name))]
    if minors and all(map(SYSTEM_LIBRARY.fullmatch, libraries)):
        return f"manylinux_2_{max(GLIBC_MINOR_MIN, *minors)}_{architecture}"
    return f"linux_{architecture}"  # promises nothing about other machines
