"""The first experiment's HTML report fits one screen, and agrees with the terminal and JSON."""

import json
import os
import re
import subprocess
import sys

import pytest
import pytest_asyncio
from playwright.async_api import expect

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]

_WITHOUT_CHARTS = "import sys; sys.modules['matplotlib'] = None; from chaos.cli import main; main()"


@pytest.fixture(scope="module")
def run_directory(tmp_path_factory):
    """A simulated run and its terminal output. The note about charts makes its page taller."""
    out = tmp_path_factory.mktemp("lab")
    arguments = ["run", "cap", "--simulated", "--seed=1", f"--out={out}"]
    output = subprocess.check_output(
        [sys.executable, "-c", _WITHOUT_CHARTS, *arguments],
        env={**os.environ, "COLUMNS": "100"},  # a narrower table has a line for each mode's name
        timeout=120,
    )
    [report] = out.glob("*/report.html")
    report.with_name("terminal.txt").write_bytes(output)
    return report.parent


@pytest_asyncio.fixture(loop_scope="session")
async def report(browser, run_directory):
    async with await browser.new_page() as page:
        await page.set_viewport_size({"width": 1280, "height": 800})
        await page.goto((run_directory / "report.html").as_uri())
        yield page


async def test_conclusion_and_table_are_visible_without_scrolling(report):
    for selector in (".verdict", ".conclusion", ".results", ".results table"):
        await expect(report.locator(selector)).to_be_in_viewport(ratio=1)
    await expect(report.locator(".results tbody tr")).to_have_count(8)
    await expect(report.locator(".latency tbody tr")).to_have_count(4)
    await expect(report.locator(".results mark").first).to_have_css("font-weight", "700")
    await expect(report.get_by_text("Charts were left out")).to_be_visible()
    await expect(report.locator("details[open]")).to_have_count(0)
    await report.get_by_text("About this run").click()
    await expect(report.get_by_text("Hypothesis")).to_be_visible()


async def test_terminal_page_and_json_show_the_same_summary(report, run_directory):
    summary = json.loads((run_directory / "summary.json").read_bytes())["summary"]
    [table] = summary["tables"]
    rows = " ".join(cell for row in table["rows"] for cell in row)
    terminal = (run_directory / "terminal.txt").read_text().replace("*", "")
    for shown in (terminal, await report.locator("header").inner_text()):
        for expected in (summary["conclusion"], rows, table["periods"], *summary["notes"]):
            assert expected in " ".join(shown.split())
    assert await report.locator(".results th").all_inner_texts() == summary["columns"]


async def test_every_percentage_has_its_sample_size(report):
    text = await report.locator("body").text_content()
    assert re.findall(r".*\d%(?! \(\d+/\d+(?: keys)?\)| of \d).*", text) == []


async def test_tables_neither_wrap_their_figures_nor_scroll_on_a_laptop(report):
    await report.set_viewport_size({"width": 1366, "height": 768})
    await report.get_by_text("Stale reads over the whole trial").click()
    overflows = "tables => tables.filter(table => table.scrollWidth > table.clientWidth).length"
    cell = report.locator(".results td:last-child").first
    await cell.evaluate("cell => { cell.textContent = 'not in 30.4 s' }")
    lines = """cell => {
        const range = document.createRange();
        range.selectNodeContents(cell);
        return range.getClientRects().length;
    }"""
    assert await cell.evaluate(lines) == 1
    assert await report.locator(".wide").evaluate_all(overflows) == 0
