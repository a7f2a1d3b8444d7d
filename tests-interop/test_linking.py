"""The flags in scripts/rustflags must leave the relocations of the program read-only."""

import os
import subprocess


def test_the_program_has_full_relro():
    command = ["readelf", "--wide", "--dynamic", "--program-headers", os.environ["MERIDIAN_BIN"]]
    words = subprocess.check_output(command, text=True).split()
    assert {"GNU_RELRO", "BIND_NOW"} <= set(words)
