// Draws a metric by round. `data-chart` holds {locale, unit, points}. Points of the unit "share" are
// {name, value, low, high} and get a confidence band; points of the unit "nats" are {name, value, detail}.
// Tooltips are drawn on the canvas: HTML tooltips need inline styles, which the Content Security Policy forbids.
"use strict";
(function () {
  const drawn = new Map(); // element -> {chart, key}
  const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

  function options({ locale, unit, points }) {
    const [text, line, accent, ink] = ["--muted", "--line", "--accent", "--ink"].map(colour);
    const percent = (share, digits = 1) => `${(share * 100).toLocaleString(locale, { minimumFractionDigits: digits, maximumFractionDigits: digits })} %`;
    const nats = (value, digits = 3) => value.toLocaleString(locale, { minimumFractionDigits: digits, maximumFractionDigits: digits || 6, signDisplay: "exceptZero" }).replace("-", "−");
    const isShare = unit === "share";
    const format = isShare ? percent : nats;
    const band = { type: "line", stack: "interval", symbol: "none", silent: true, lineStyle: { opacity: 0 } };
    const interval = [
      { ...band, data: points.map((each) => each.low) },
      { ...band, data: points.map((each) => each.high - each.low), areaStyle: { color: accent, opacity: 0.14 } },
    ];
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
          const detail = isShare ? `${percent(point.low)} – ${percent(point.high)}` : point.detail;
          return `${point.name}: ${format(point.value)}\n${detail}`.trim();
        },
      },
      xAxis: { type: "category", data: points.map((each) => each.name), axisTick: { show: false }, axisLine: { lineStyle: { color: line } }, axisLabel: { color: text, hideOverlap: true } },
      yAxis: { type: "value", min: isShare ? 0 : undefined, axisLabel: { color: text, formatter: (value) => format(value, 0) }, splitLine: { lineStyle: { color: line } } },
      series: [
        ...(isShare ? interval : []),
        {
          type: "line",
          data: points.map((each) => each.value),
          symbol: "circle",
          symbolSize: points.length > 30 ? 3 : 8,
          lineStyle: { width: 2, color: accent },
          itemStyle: { color: accent },
          label: { show: points.length <= 12, position: "top", distance: 10, color: ink, formatter: (item) => format(item.value) },
          labelLayout: { hideOverlap: true, dx: isShare ? 0 : 18 },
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
