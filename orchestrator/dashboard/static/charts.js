// Draws accuracy by round with its confidence band. `data-chart` holds {locale, points: [{name, value, low, high}]}.
// Tooltips are drawn on the canvas: HTML tooltips need inline styles, which the Content Security Policy forbids.
"use strict";
(function () {
  const drawn = new Map(); // element -> {chart, key}
  const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

  function options({ locale, points }) {
    const [text, line, accent, ink] = ["--muted", "--line", "--accent", "--ink"].map(colour);
    const percent = (share, digits = 1) => `${(share * 100).toLocaleString(locale, { minimumFractionDigits: digits, maximumFractionDigits: digits })} %`;
    const band = { type: "line", stack: "interval", symbol: "none", silent: true, lineStyle: { opacity: 0 } };
    return {
      animation: false,
      textStyle: { color: text, fontFamily: getComputedStyle(document.body).fontFamily },
      grid: { left: 4, right: 28, top: 24, bottom: 4, containLabel: true },
      tooltip: {
        trigger: "axis",
        renderMode: "richText",
        confine: true,
        backgroundColor: colour("--surface"),
        borderColor: line,
        textStyle: { color: ink, fontSize: 12 },
        formatter([{ dataIndex }]) {
          const point = points[dataIndex];
          return `${point.name}: ${percent(point.value)}\n${percent(point.low)} – ${percent(point.high)}`;
        },
      },
      xAxis: { type: "category", data: points.map((each) => each.name), axisTick: { show: false }, axisLine: { lineStyle: { color: line } }, axisLabel: { color: text, hideOverlap: true } },
      yAxis: { type: "value", min: 0, axisLabel: { color: text, formatter: (share) => percent(share, 0) }, splitLine: { lineStyle: { color: line } } },
      series: [
        { ...band, data: points.map((each) => each.low) },
        { ...band, data: points.map((each) => each.high - each.low), areaStyle: { color: accent, opacity: 0.14 } },
        {
          type: "line",
          data: points.map((each) => each.value),
          symbol: "circle",
          symbolSize: points.length > 30 ? 3 : 8,
          lineStyle: { width: 2, color: accent },
          itemStyle: { color: accent },
          label: { show: points.length <= 12, position: "top", distance: 10, color: ink, formatter: (item) => percent(item.value) },
          labelLayout: { hideOverlap: true },
        },
      ],
    };
  }

  function drawAll() {
    for (const [element, { chart }] of drawn) {
      if (!element.isConnected) {
        chart.dispose();
        drawn.delete(element);
      }
    }
    for (const element of document.querySelectorAll("[data-chart]")) {
      if (!drawn.has(element)) {
        const chart = echarts.init(element);
        drawn.set(element, { chart });
        new ResizeObserver(() => chart.resize()).observe(element);
      }
      const entry = drawn.get(element);
      const key = element.dataset.chart + document.documentElement.dataset.bsTheme;
      if (entry.key !== key) entry.chart.setOption(options(JSON.parse(element.dataset.chart)), { notMerge: true });
      entry.key = key;
    }
  }

  document.addEventListener("theme-changed", drawAll);
  document.addEventListener("page-changed", drawAll);
  drawAll();
})();
