"""Tests scripts/mqtt-conformance: the page is current, and the script reports all errors."""

import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
TEST = "mqtt/tests/frames.rs"
STATEMENTS = "scripts/mqtt-statements/5.0.txt"


@pytest.fixture
def checkout(tmp_path):
    """Returns a copy of the files that the script reads, for the tests to damage."""
    for folder in ["broker", "mqtt", "tests-interop", "scripts/mqtt-statements"]:
        shutil.copytree(ROOT / folder, tmp_path / folder,
                        ignore=shutil.ignore_patterns("target", "node_modules"))
    (tmp_path / "docs/reference").mkdir(parents=True)
    shutil.copy(ROOT / "docs/reference/mqtt-conformance.md", tmp_path / "docs/reference")
    return tmp_path


def check(root, *arguments):
    ran = subprocess.run([ROOT / "scripts/mqtt-conformance", "--check", "--root", root, *arguments],
                         capture_output=True, text=True, timeout=60)
    return ran.returncode, ran.stderr


def replace(path, old, new):
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new, 1))


def test_the_list_is_right(checkout):
    assert check(checkout) == (0, "")


def test_a_stale_page_is_noticed(checkout):
    replace(checkout / TEST, "fn a_topic_has_at_most_65535_bytes", "fn a_topic_is_not_too_long")
    code, said = check(checkout)
    assert code == 1 and "is stale" in said


def test_a_statement_whose_last_proof_is_gone_is_noticed(checkout):
    replace(checkout / TEST, " [MQTT-4.7.3-3 v3.1.1]", "")
    code, said = check(checkout)
    assert code == 1 and "[MQTT-4.7.3-3] of 3.1.1 is neither proven nor explained" in said


@pytest.mark.parametrize("marker", ["[MQTT-4.7.3-9]", "[MQTT-1.5.4-1 v3.1.1]", "[MQTT-7.0.0-2]"])
def test_a_marker_of_no_statement_is_noticed(checkout, marker):
    replace(checkout / TEST, "Proves [MQTT-4.7.3-3]", f"Proves {marker} [MQTT-4.7.3-3]")
    code, said = check(checkout)
    assert code == 1 and "has no statement" in said


@pytest.mark.parametrize("attribute", ["", "#[ignore]\n#[test]"])
def test_a_marker_at_a_test_that_does_not_run_is_noticed(checkout, attribute):
    replace(checkout / TEST, "#[test]\nfn a_topic_has_at_most",
            f"{attribute}\nfn a_topic_has_at_most")
    code, said = check(checkout)
    assert code == 1 and "at no test that runs" in said


def test_a_marker_of_python_at_no_test_is_noticed(checkout):
    replace(checkout / "tests-interop/test_bad_input.py",
            "def test_who_is_taken_over_is_told", "def who_is_taken_over_is_told")
    code, said = check(checkout)
    assert code == 1 and "at no test that runs" in said


def test_a_statement_that_is_missing_is_noticed(checkout):
    lines = (checkout / STATEMENTS).read_text().splitlines(keepends=True)
    others = [line for line in lines if not line.startswith("3.12.4-1")]
    (checkout / STATEMENTS).write_text("".join(others))
    code, said = check(checkout)
    assert code == 1 and "251 statements, and 250 are listed" in said


def test_what_is_proven_may_not_be_called_absent(checkout):
    replace(checkout / STATEMENTS, "3.12.4-1 | server | PINGREQ is answered with PINGRESP.",
            "3.12.4-1 | unproven | PINGREQ is answered with PINGRESP. | Nobody looked.")
    code, said = check(checkout)
    assert code == 1 and "is proven by now" in said


def test_what_is_not_proven_says_why(checkout):
    replace(checkout / STATEMENTS, "3.12.4-1 | server", "3.12.4-1 | unproven")
    code, said = check(checkout)
    assert code == 1 and "says why" in said
