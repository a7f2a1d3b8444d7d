"""Cargo does not see the flag that scripts/rustc-with-pgo adds. If it kept the crates of the
training, a release would be the slow program that counts."""

import os
import pathlib
import shutil
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[1]
MANIFEST = """
[package]
name = "meridian"
edition = "2024"
[lib]
name = "meridian_core"
"""


def test_the_libraries_and_the_program_are_compiled_again_only_for_another_flag(tmp_path):
    shutil.copy(ROOT / "rust-toolchain.toml", tmp_path)
    (tmp_path / "Cargo.toml").write_text(MANIFEST)
    (tmp_path / "src").mkdir()
    (tmp_path / "src/lib.rs").write_text("pub const COUNTS: bool = cfg!(counts);")
    (tmp_path / "src/main.rs").write_text(
        'fn main() { print!("{} {}", meridian_core::COUNTS, cfg!(counts)) }')

    def output_and_was_compiled(flag):
        environment = os.environ | {"RUSTC_WORKSPACE_WRAPPER": str(ROOT / "scripts/rustc-with-pgo"),
                                    "CARGO_TARGET_DIR": "target", "MERIDIAN_PGO_FLAG": flag}
        done = subprocess.run(["cargo", "run", "--offline"], cwd=tmp_path, env=environment,
                              capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return done.stdout, "Compiling" in done.stderr

    assert output_and_was_compiled("--cfg=counts") == ("true true", True)
    assert output_and_was_compiled("--cfg=counts") == ("true true", False)
    assert output_and_was_compiled("--cfg=optimises") == ("false false", True)
