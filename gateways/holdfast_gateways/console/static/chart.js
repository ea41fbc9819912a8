// A chart of lines or bars, by default over time. Its legend shows the marked or newest values, or
// those under the pointer or the arrow keys.

import { h, patch, svg } from "./dom.js";
import { clock } from "./format.js";

const HEIGHT = 148;
const MARGIN = { left: 68, right: 8, top: 8, bottom: 22 };
const SPAN_MS_MIN = 120_000;
const TIME_STEPS_MS = [30_000, 60_000, 120_000, 300_000, 600_000];
const TICK_WIDTH = 64;
const TIME_AXIS = { at: (it) => it.time_ms, label: (it) => clock(it.time_ms) };

/** Returns round values from 0 that cover `peak`. Bytes are round in their binary unit. */
function valueTicks(peak, isBytes) {
  const unit = isBytes ? 1024 ** Math.floor(Math.log2(peak) / 10) : 1;
  const power = unit * 10 ** Math.floor(Math.log10(peak / unit / 4));
  const step = power * [1, 2, 2.5, 5, 10].find((it) => it * power * 4 >= peak * (1 - 1e-9));
  return Array.from({ length: Math.ceil(peak / step - 1e-9) + 1 }, (_, index) => index * step);
}

/** Returns powers of ten around the values, so that one slow request does not flatten the rest. */
function logTicks(values) {
  const low = Math.floor(Math.log10(Math.min(...values)));
  const decades = Math.max(1, Math.ceil(Math.log10(Math.max(...values))) - low);
  const step = Math.ceil(decades / 4);
  return Array.from({ length: Math.ceil(decades / step) + 1 }, (_, it) => 10 ** (low + it * step));
}

/** Returns the scale `x` between two pixels, and `labels` as [position on the axis, text]. */
function timeScale(points, left, right) {
  const endMs = points.at(-1).time_ms;
  const spanMs = Math.max(SPAN_MS_MIN, endMs - points[0].time_ms);
  const x = (ms) => right - ((endMs - ms) / spanMs) * (right - left);
  const stepMs = TIME_STEPS_MS.find((it) => x(it) - x(0) >= TICK_WIDTH) ?? TIME_STEPS_MS.at(-1);
  const labels = [];
  for (let ms = endMs - (endMs % stepMs); ms >= endMs - spanMs; ms -= stepMs) {
    if (x(ms) < right - 18) labels.push([ms, clock(ms).slice(0, stepMs < 60_000 ? 8 : 5)]);
  }
  return { x, labels };
}

/** As `timeScale`, for an axis whose ticks are 1 apart. Crowded labels are thinned out. */
function pointScale(points, left, right, { at, tick }) {
  const [low, high] = [at(points[0]) - 0.5, at(points.at(-1)) + 0.5];
  const x = (position) => left + ((position - low) / (high - low)) * (right - left);
  const step = Math.ceil(TICK_WIDTH / (x(1) - x(0)));
  const labelled = points.filter((it) => tick(it) && Math.round(at(it)) % step === 0);
  return { x, labels: labelled.map((it) => [at(it), tick(it)]) };
}

class Chart extends HTMLElement {
  #model;
  #selected = null; // A position on the axis.
  #observer = new ResizeObserver(() => this.#draw());
  #x;

  /**
   * {title, points, series: [{name, value(point), isDot}], format, peakMin, isBytes, isLog, isBars,
   * emptyText, height, axis: {at(point), tick(point), label(point)}, mark: {point, text}}
   */
  set model(model) {
    this.#model = { axis: TIME_AXIS, height: HEIGHT, ...model };
    if (this.isConnected) this.#draw();
  }

  constructor() {
    super();
    this.addEventListener("pointermove", (event) => {
      const left = event.clientX - this.getBoundingClientRect().left;
      const distance = (point) => Math.abs(this.#x(point) - left);
      this.#select(this.#model.points.reduce((a, b) => (distance(a) < distance(b) ? a : b)));
    });
    this.addEventListener("keydown", (event) => {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      const { points } = this.#model;
      if (step) this.#select(points[points.indexOf(this.#shown()) + step] ?? this.#shown());
    });
    for (const name of ["pointerleave", "blur"]) this.addEventListener(name, () => this.#select());
  }

  connectedCallback() {
    this.#observer.observe(this);
    this.#draw();
  }

  disconnectedCallback() {
    this.#observer.disconnect();
  }

  #select(point) {
    this.#selected = point ? this.#model.axis.at(point) : null;
    this.#draw();
  }

  #shown() {
    const { points, axis, mark } = this.#model;
    const selected = points.find((it) => axis.at(it) >= (this.#selected ?? Infinity));
    return selected ?? mark?.point ?? points.at(-1);
  }

  #draw() {
    const { title, series, format, axis, mark } = this.#model;
    const point = this.#shown();
    const legend = series.map(({ name, value }, index) =>
      h(`span.key.series-${index}`, name, " ", h("b", format(value(point)))),
    );
    const place = (this.#selected !== null || mark) && h("span.muted", axis.label(point));
    patch(this, h("div.chart-head", h("h3", title), place), h("div.legend", legend), this.#plot());
  }

  #plot() {
    const { points, series, format, peakMin, isBytes, isLog, isBars, emptyText } = this.#model;
    const { axis, mark, height } = this.#model;
    const width = Math.max(this.clientWidth, 200);
    const [right, bottom] = [width - MARGIN.right, height - MARGIN.bottom];
    const top = MARGIN.top + (mark?.text ? 12 : 0);
    const values = series.flatMap((it) => points.map(it.value)).filter((it) => it != null);
    const ticks = isLog
      ? logTicks(values.length ? values : [peakMin, 100 * peakMin])
      : valueTicks(Math.max(peakMin, ...values), isBytes);
    const level = isLog ? (value) => Math.log(value / ticks[0]) : (value) => value;
    const scale = (axis === TIME_AXIS ? timeScale : pointScale)(points, MARGIN.left, right, axis);
    const x = (this.#x = (point) => scale.x(axis.at(point)));
    const y = (value) => bottom - (level(value) / level(ticks.at(-1))) * (bottom - top);
    const rule = (tag, point) => svg(tag, { x1: x(point), x2: x(point), y1: top, y2: bottom });
    const middle = { x: (MARGIN.left + right) / 2, y: bottom / 2 - 2 };
    const drawn = series.map(({ value, isDot }, index) =>
      isBars
        ? svg(`path.bars.series-${index}`, { d: bars(points, value, x, y) })
        : svg(`path.series-${index}.${isDot ? "dot" : ""}`, { d: line(points, value, x, y) }),
    );
    return svg(
      "svg",
      { viewBox: `0 0 ${width} ${height}`, height, "aria-hidden": "true" },
      ticks.map((tick) => [
        svg("line.grid", { x1: MARGIN.left, x2: right, y1: y(tick), y2: y(tick) }),
        svg("text.value-tick", { x: MARGIN.left - 8, y: y(tick) + 4 }, format(tick)),
      ]),
      scale.labels.map(([at, text]) => svg("text", { x: scale.x(at), y: height - 4 }, text)),
      mark?.text && [
        rule("line.mark", mark.point),
        svg("text.mark", { x: x(mark.point), y: top - 7 }, mark.text),
      ],
      drawn.reverse(),
      !values.length && svg("text.chart-empty", middle, emptyText),
      this.#selected !== null && rule("line.cursor", this.#shown()),
    );
  }
}

function bars(points, value, x, y) {
  const width = 0.8 * (x(points[1]) - x(points[0]));
  return points
    .map((it) => `M${x(it) - width / 2} ${y(0)}V${y(value(it))}h${width}V${y(0)}z`)
    .join("");
}

/** Leaves gaps where there is no value. A value between two gaps becomes a dot. */
function line(points, value, x, y) {
  return points
    .map((point, index) => {
      if (value(point) == null) return "";
      const at = `${x(point).toFixed(1)} ${y(value(point)).toFixed(1)}`;
      return index && value(points[index - 1]) != null ? `L${at}` : `M${at}h0`;
    })
    .join("");
}

customElements.define("line-chart", Chart);

export function chart(model) {
  const way = model.axis ? "along the axis" : "through time";
  const label = `${model.title}. The left and right arrow keys move ${way}.`;
  return h("div.card", h("line-chart", { model, tabindex: 0, role: "group", "aria-label": label }));
}
