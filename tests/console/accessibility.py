"""The axe-core script and the WCAG rules that pages are checked against."""

WCAG = {"runOnly": ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"]}
CHECK = """async options => {
    const { violations, passes } = await axe.run({ ...options, resultTypes: ["violations"] });
    return {
        violations: violations.flatMap(rule => rule.nodes.map(at => at.html + at.failureSummary)),
        has_contrast: passes.some(rule => rule.id === "color-contrast"),
        fits: document.documentElement.scrollWidth <= innerWidth,
    };
}"""
