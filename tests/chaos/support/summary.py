"""A pytest plugin that prints which proxy the chaos tests used, and the table that they measured.

Both are passed as properties of the test reports, which xdist workers send to the main process.
"""

PROXY_NOTICE = "chaos_proxy"
MEASURED_TABLE = "chaos_table"


def pytest_terminal_summary(terminalreporter):
    properties = {
        name: value
        for outcome in ("passed", "failed")
        for report in terminalreporter.stats.get(outcome, ())
        for name, value in getattr(report, "user_properties", ())
    }
    if PROXY_NOTICE in properties:
        terminalreporter.write_sep("=", "chaos tests")
        terminalreporter.write_line(f"Faults were injected by {properties[PROXY_NOTICE]}.\n")
    if MEASURED_TABLE in properties:
        terminalreporter.write_line(f"{properties[MEASURED_TABLE]}\n")
