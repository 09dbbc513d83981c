// Draws the accuracy chart from the JSON in `data-options`; redraws when the data, the theme or the width changes.
// Tooltips are drawn on the canvas: HTML tooltips need inline styles, which the page's policy forbids.
"use strict";
(function () {
  const drawn = new Map(); // element -> {chart, options, theme}

  function colour(name) {
    return getComputedStyle(document.documentElement).getPropertyValue(name).trim();
  }

  function palette() {
    return {
      text: colour("--chart-text"),
      line: colour("--chart-line"),
      surface: colour("--chart-surface"),
      ink: colour("--chart-ink"),
      accent: colour("--chart-accent"),
      base: colour("--chart-base"),
    };
  }

  function common(colours) {
    return {
      animationDuration: window.matchMedia("(prefers-reduced-motion: reduce)").matches ? 0 : 300,
      textStyle: { color: colours.text, fontFamily: getComputedStyle(document.body).fontFamily },
      tooltip: {
        trigger: "axis",
        renderMode: "richText",
        confine: true,
        backgroundColor: colours.surface,
        borderColor: colours.line,
        textStyle: { color: colours.ink, fontSize: 12 },
        axisPointer: { type: "shadow", shadowStyle: { opacity: 0.06 } },
      },
    };
  }

  function axes(colours, categories, yLabel) {
    return {
      xAxis: {
        type: "category",
        data: categories,
        axisTick: { show: false },
        axisLine: { lineStyle: { color: colours.line } },
        axisLabel: { color: colours.text, hideOverlap: true, interval: categories.length <= 8 ? 0 : "auto" },
      },
      yAxis: {
        type: "value",
        min: 0,
        axisLabel: { color: colours.text, formatter: yLabel },
        splitLine: { lineStyle: { color: colours.line } },
      },
    };
  }

  const percent = (share) => `${(share * 100).toFixed(1)} %`;

  // models: the API's evaluations, by round; round 0 is the base model.
  function accuracyOptions(models, colours) {
    const names = models.map((model) => (model.round ? `Round ${model.round}` : "Base"));
    const whiskers = {
      type: "custom",
      silent: true,
      data: models.map((model, index) => [index, model.interval_low, model.interval_high]),
      encode: { x: 0, y: [1, 2] },
      renderItem(params, api) {
        const low = api.coord([api.value(0), api.value(1)]);
        const high = api.coord([api.value(0), api.value(2)]);
        const style = { stroke: colours.accent, lineWidth: 1.5, opacity: 0.7 };
        const bar = (x1, y1, x2, y2) => ({ type: "line", shape: { x1, y1, x2, y2 }, style });
        return {
          type: "group",
          children: [
            bar(low[0], low[1], high[0], high[1]),
            bar(low[0] - 5, low[1], low[0] + 5, low[1]),
            bar(high[0] - 5, high[1], high[0] + 5, high[1]),
          ],
        };
      },
    };
    const line = {
      type: "line",
      data: models.map((model) => model.accuracy),
      symbol: "circle",
      symbolSize: 9,
      lineStyle: { width: 2, color: colours.accent },
      itemStyle: { color: colours.accent },
      label: {
        show: true,
        position: "right",
        distance: 8,
        color: colours.ink,
        formatter: (item) => (models[item.dataIndex].round === 0 ? "" : percent(item.value)), // the base has its own line
      },
      z: 3,
    };
    if (models[0].round === 0) {
      line.markLine = {
        silent: true,
        symbol: "none",
        data: [{ yAxis: models[0].accuracy }],
        lineStyle: { color: colours.base, type: "dashed", width: 1.5 },
        label: { formatter: `base model ${percent(models[0].accuracy)}`, position: "insideEndBottom", color: colours.base },
      };
    }
    const highest = Math.max(...models.map((model) => model.interval_high));
    const base = axes(colours, names, (value) => `${Math.round(value * 100)} %`);
    base.yAxis.max = Math.min(1, Math.ceil(highest * 10 + 0.5) / 10);
    const options = Object.assign(common(colours), base, {
      grid: { left: 4, right: 44, top: 12, bottom: 4, containLabel: true },
      series: [line, whiskers],
    });
    options.tooltip.formatter = (items) => {
      const index = items[0].dataIndex;
      const model = models[index];
      return `${names[index]}: ${percent(model.accuracy)}\n95 % interval ${percent(model.interval_low)} to ${percent(model.interval_high)}`;
    };
    return options;
  }

  function draw(element) {
    const json = element.getAttribute("data-options");
    const theme = document.documentElement.getAttribute("data-bs-theme");
    let entry = drawn.get(element);
    if (entry && entry.json === json && entry.theme === theme) return;
    if (!entry) {
      entry = { chart: echarts.init(element, null, { renderer: "canvas" }) };
      drawn.set(element, entry);
      new ResizeObserver(() => entry.chart.resize()).observe(element);
    }
    entry.json = json;
    entry.theme = theme;
    entry.chart.setOption(accuracyOptions(JSON.parse(json), palette()), { notMerge: true });
  }

  function drawAll() {
    for (const element of drawn.keys()) {
      if (!element.isConnected) {
        drawn.get(element).chart.dispose();
        drawn.delete(element);
      }
    }
    document.querySelectorAll("[data-chart]").forEach(draw);
  }

  document.addEventListener("theme-changed", drawAll);
  document.addEventListener("htmx:afterSettle", drawAll);
  drawAll();
})();
