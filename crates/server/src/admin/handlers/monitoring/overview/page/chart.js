// Line charts of the last minutes.

const HISTORY_MS = 600_000;

/**
 * @typedef {{ atMs: number, [key: string]: number | null }} Point A missing value leaves a gap.
 * @typedef {object} Chart
 * @property {string} title
 * @property {Record<string, string>} series The label of each key of a point.
 * @property {(value: number) => string} format
 * @property {(value: number) => string} formatAxis
 */

/**
 * Appends a point and drops those that no chart shows any more.
 * @param {Point[]} points
 * @param {Point} point
 */
function extend(points, point) {
  return [...points.filter(it => it.atMs < point.atMs && it.atMs >= point.atMs - HISTORY_MS), point];
}

/**
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 */
function shape(tag, attributes, text = "") {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.textContent = text;
  return element;
}

/**
 * Returns the end of an axis that covers `value` and has a round middle.
 * @param {number} value
 */
function axisEnd(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 2)));
  return power * ([2, 4, 6, 8].find(step => step * power >= value) ?? 10);
}

/**
 * @param {Chart} chart
 * @param {Point | undefined} point
 */
function legend(chart, point) {
  const all = Object.assign(document.createElement("div"), { className: "legend" });
  Object.entries(chart.series).forEach(([key, label], index) => {
    const value = point?.[key] ?? null;
    const item = all.appendChild(document.createElement("span"));
    item.textContent = `${label} ${value === null ? "–" : chart.format(value)}`;
    item.style.setProperty("--series", `var(--series-${index})`);
  });
  return all;
}

/**
 * @param {HTMLElement} figure
 * @param {Chart} chart
 * @param {Point[]} points oldest first
 */
function drawChart(figure, chart, points) {
  const svg = shape("svg", { role: "img", "aria-label": `${chart.title} over time` });
  const caption = Object.assign(document.createElement("figcaption"), { textContent: chart.title });
  figure.replaceChildren(caption, legend(chart, points.at(-1)), svg);

  const [left, right, top, bottom] = [50, svg.clientWidth - 4, 12, svg.clientHeight - 20];
  const keys = Object.keys(chart.series);
  const nowMs = points.at(-1)?.atMs ?? 0;
  const spanMs = Math.max(1, Math.ceil((nowMs - (points[0]?.atMs ?? 0)) / 60_000)) * 60_000;
  const values = points.flatMap(point => keys.flatMap(key => point[key] ?? []));
  const end = axisEnd(Math.max(0, ...values));
  const toX = (/** @type {number} */ atMs) => right - ((nowMs - atMs) / spanMs) * (right - left);
  const toY = (/** @type {number} */ value) => bottom - (value / end) * (bottom - top);

  for (const value of values.length ? [0, end / 2, end] : [0]) {
    const y = toY(value);
    svg.append(
      shape("line", { x1: left, x2: right, y1: y, y2: y }),
      shape("text", { x: left - 6, y: y + 4, "text-anchor": "end" }, value ? chart.formatAxis(value) : "0"),
    );
  }
  svg.append(
    shape("text", { x: left, y: bottom + 15 }, `${duration(spanMs)} ago`),
    shape("text", { x: right, y: bottom + 15, "text-anchor": "end" }, "now"),
  );
  keys.forEach((key, index) => {
    const steps = points.map((point, at) => {
      const value = point[key] ?? null;
      if (value === null) return "";
      const place = `${toX(point.atMs).toFixed(1)},${toY(value).toFixed(1)}`;
      // A segment of no length shows a lone point as a dot.
      return (points[at - 1]?.[key] ?? null) === null ? `M${place}h0` : `L${place}`;
    });
    svg.append(shape("path", { d: steps.join(""), style: `--series: var(--series-${index})` }));
  });
}
