"""The manual's chart of p99 latency against offered load."""

import os

from matplotlib.ticker import LogLocator, NullFormatter

from chaos.report import style


def draw_p99_by_load(p99_ms, names, nodes, path):
    """`p99_ms` has, by offered rate, one value for each of the two stores in `names`."""
    rates = sorted(p99_ms)
    with style.chart_style():
        figure = style.make_figure(3.8, 7.5)
        axes = style.add_panel(figure, top_in=0.4, height_in=2.85, left_in=0.85, width_in=6.4)
        for at, (colour, marker) in enumerate(((style.OK, "o"), (style.FAIL, "s"))):
            values_ms = [p99_ms[rate][at] for rate in rates]
            axes.plot(rates, values_ms, color=colour, marker=marker, label=names[at])
        cores = len(os.sched_getaffinity(0))
        axes.set_title(f"p99 latency of {nodes} nodes that share {cores} cores, with 50% writes")
        axes.set(xlabel="offered requests per second", ylabel="ms (log scale)", yscale="log")
        axes.set_xlim(left=0)
        axes.xaxis.set_major_formatter("{x:,g}")
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 3)))
        axes.yaxis.set_major_formatter("{x:,g}")
        axes.yaxis.set_minor_formatter(NullFormatter())
        axes.grid(axis="y")
        axes.legend(frameon=False)
        figure.savefig(path, dpi=130)
