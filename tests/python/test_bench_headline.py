# SPDX-License-Identifier: Apache-2.0
"""The README's figures, which bench/headline.py takes from the manual."""

import headline
import pages


def test_the_readme_agrees_with_the_manual():
    readme = (pages.ROOT / "README.md").read_text()
    assert headline.figures() in readme and headline.speedup_table(headline.README_ROWS) in readme
    assert headline.speedup_table(headline.OTHER_ROWS) in pages.BENCHMARKS.read_text()


def test_median_and_worst_case(tmp_path, monkeypatch):
    monkeypatch.setattr(pages, "BENCHMARKS", tmp_path / "page.md")
    pages.BENCHMARKS.write_text("<!-- benchmarks:tcp -->\n<!-- /benchmarks:tcp -->")
    rows = [["shift_eager", "**0.804**", "~1.20"], ["bf16", "2.20", "127"]]
    pages.write_block(
        pages.BENCHMARKS, "tcp", headline.table("Speedup", ["", "8 B", "1 MiB"], rows)
    )
    row = headline.Row("", "tcp")
    assert row.median() == "1.7"
    assert min(row.cases()) == (0.804, "buffered ring exchange of 8 B over TCP", "slower")
    assert list(map(headline.two_digits, [0.804, 0.999, 9.96, 127])) == ["0.80", "1.0", "10", "130"]
