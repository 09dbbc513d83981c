// Draws the loss by round. `data-chart` holds {locale, points}, and each point is {name, value, detail}.
// Tooltips are drawn on the canvas: HTML tooltips need inline styles, which the Content Security Policy forbids.
"use strict";
(function () {
  const drawn = new Map(); // element -> {chart, key}
  const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

  function options({ locale, points }) {
    const [text, line, accent, ink] = ["--muted", "--line", "--accent", "--ink"].map(colour);
    const nats = (value, digits = 3) => value.toLocaleString(locale, { minimumFractionDigits: digits, maximumFractionDigits: digits || 6, signDisplay: "exceptZero" }).replace("-", "−");
    return {
      animation: false,
      textStyle: { color: text, fontFamily: getComputedStyle(document.body).fontFamily },
      grid: { left: 4, right: 28, top: 28, bottom: 4, containLabel: true },
      tooltip: {
        trigger: "axis",
        renderMode: "richText",
        confine: true,
        backgroundColor: colour("--surface"),
        borderColor: line,
        textStyle: { color: ink, fontSize: 12 },
        formatter([{ dataIndex }]) {
          const point = points[dataIndex];
          return `${point.name}: ${nats(point.value)}\n${point.detail}`.trim();
        },
      },
      xAxis: { type: "category", data: points.map((each) => each.name), axisTick: { show: false }, axisLine: { lineStyle: { color: line } }, axisLabel: { color: text, hideOverlap: true } },
      yAxis: { type: "value", axisLabel: { color: text, formatter: (value) => nats(value, 0) }, splitLine: { lineStyle: { color: line } } },
      series: [
        {
          type: "line",
          data: points.map((each) => each.value),
          symbol: "circle",
          symbolSize: points.length > 30 ? 3 : 8,
          lineStyle: { width: 2, color: accent },
          itemStyle: { color: accent },
          label: { show: points.length <= 12, position: "top", distance: 10, color: ink, formatter: (item) => nats(item.value) },
          labelLayout: { hideOverlap: true, dx: 18 },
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
