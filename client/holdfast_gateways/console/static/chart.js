// A line chart over time. Its legend shows the newest values, or those under the pointer or the
// arrow keys.

import { h, patch, svg } from "./dom.js";
import { clock } from "./format.js";

const HEIGHT = 148;
const MARGIN = { left: 68, right: 8, top: 8, bottom: 22 };
const SPAN_MS_MIN = 120_000;
const TIME_STEPS_MS = [30_000, 60_000, 120_000, 300_000, 600_000];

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

class Chart extends HTMLElement {
  #model;
  #selectedMs = null;
  #observer = new ResizeObserver(() => this.#draw());
  #x;

  /** {title, points, series: [{name, value(point)}], format, peakMin, isBytes, isLog, emptyText} */
  set model(model) {
    this.#model = model;
    if (this.isConnected) this.#draw();
  }

  constructor() {
    super();
    this.addEventListener("pointermove", (event) => {
      const left = event.clientX - this.getBoundingClientRect().left;
      const distance = (point) => Math.abs(this.#x(point.time_ms) - left);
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
    this.#selectedMs = point?.time_ms ?? null;
    this.#draw();
  }

  #shown() {
    const { points } = this.#model;
    return points.find((it) => it.time_ms >= (this.#selectedMs ?? Infinity)) ?? points.at(-1);
  }

  #draw() {
    const { title, series, format } = this.#model;
    const point = this.#shown();
    const legend = series.map(({ name, value }, index) =>
      h(`span.key.series-${index}`, name, " ", h("b", format(value(point)))),
    );
    const time = this.#selectedMs !== null && h("span.muted", clock(point.time_ms));
    patch(this, h("div.chart-head", h("h3", title), time), h("div.legend", legend), this.#plot());
  }

  #plot() {
    const { points, series, format, peakMin, isBytes, isLog, emptyText } = this.#model;
    const width = Math.max(this.clientWidth, 200);
    const [right, bottom] = [width - MARGIN.right, HEIGHT - MARGIN.bottom];
    const endMs = points.at(-1).time_ms;
    const spanMs = Math.max(SPAN_MS_MIN, endMs - points[0].time_ms);
    const values = series.flatMap((it) => points.map(it.value)).filter((it) => it != null);
    const ticks = isLog
      ? logTicks(values.length ? values : [peakMin, 100 * peakMin])
      : valueTicks(Math.max(peakMin, ...values), isBytes);
    const height = isLog ? (value) => Math.log(value / ticks[0]) : (value) => value;
    const x = (this.#x = (ms) => right - ((endMs - ms) / spanMs) * (right - MARGIN.left));
    const y = (value) => bottom - (height(value) / height(ticks.at(-1))) * (bottom - MARGIN.top);
    const stepMs = TIME_STEPS_MS.find((it) => x(it) - x(0) >= 64) ?? TIME_STEPS_MS.at(-1);
    const times = [];
    for (let ms = endMs - (endMs % stepMs); ms >= endMs - spanMs; ms -= stepMs) {
      if (x(ms) < width - 26) times.push(ms);
    }
    const cursor = x(this.#shown().time_ms);
    const middle = { x: (MARGIN.left + right) / 2, y: bottom / 2 - 2 };
    return svg(
      "svg",
      { viewBox: `0 0 ${width} ${HEIGHT}`, height: HEIGHT, "aria-hidden": "true" },
      ticks.map((tick) => [
        svg("line.grid", { x1: MARGIN.left, x2: right, y1: y(tick), y2: y(tick) }),
        svg("text.value-tick", { x: MARGIN.left - 8, y: y(tick) + 4 }, format(tick)),
      ]),
      times.map((ms) =>
        svg(
          "text.time-tick",
          { x: x(ms), y: HEIGHT - 4 },
          clock(ms).slice(0, stepMs < 60_000 ? 8 : 5),
        ),
      ),
      series
        .map(({ value }, index) => svg(`path.series-${index}`, { d: line(points, value, x, y) }))
        .reverse(),
      !values.length && svg("text.chart-empty", middle, emptyText),
      this.#selectedMs !== null &&
        svg("line.cursor", { x1: cursor, x2: cursor, y1: MARGIN.top, y2: bottom }),
    );
  }
}

/** Leaves gaps where there is no value. A value between two gaps becomes a dot. */
function line(points, value, x, y) {
  return points
    .map((point, index) => {
      if (value(point) == null) return "";
      const at = `${x(point.time_ms).toFixed(1)} ${y(value(point)).toFixed(1)}`;
      return index && value(points[index - 1]) != null ? `L${at}` : `M${at}h0`;
    })
    .join("");
}

customElements.define("line-chart", Chart);

export function chart(model) {
  const label = `${model.title}. The left and right arrow keys move through time.`;
  return h("div.card", h("line-chart", { model, tabindex: 0, role: "group", "aria-label": label }));
}
