// One tenant's KV cache: hit rates, the curve of other sizes, evictions, and spaces by model.

import { get } from "../api.js";
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { bytes, count, counted, duration, NONE, percent } from "../format.js";
import { nameColumn, numberColumn, table } from "../table.js";
import { empty, heading, muted, picker, section, tile, url } from "../widgets.js";

const share = (value) => percent(value == null ? null : Math.round(1000 * value) / 1000);
const measured = (it) => it.hit_rate;
const scaleText = (scale) => `${Number(scale.toPrecision(2))}× today's size`;

function shortAge(seconds) {
  const units = [
    [86_400, "d"],
    [3600, "h"],
    [60, "min"],
  ];
  const [size, unit] = units.find(([it]) => seconds >= it) ?? [1, "s"];
  return `${Math.round(seconds / size)} ${unit}`;
}

function tiles({ traffic, size_bytes: size, is_size_quota: isQuota }) {
  const served = traffic.memory_bytes + traffic.flash_bytes;
  const tier = (label, value) =>
    tile(label, bytes(value), served ? `${share(value / served)} of the bytes` : "No reads");
  const blocks = counted(traffic.prompt_blocks, "block");
  return h(
    "div.tiles",
    { "data-key": "tiles" },
    tile("Hit rate", share(measured(traffic)), `Of ${blocks} in prompts`),
    tile("Today's size", bytes(size), isQuota ? "What the quota allows" : "In use or free"),
    tier("Served from memory", traffic.memory_bytes),
    tier("Served from flash", traffic.flash_bytes),
  );
}

function curve({ curve: points, traffic, sampled_s: sampled }) {
  const title = "How much cache is enough";
  if (!points.length) {
    return section(title, empty("Too few samples", "The curve appears after more traffic."));
  }
  const today = points.find((it) => it.scale === 1);
  return section(
    [title, muted(`Sampling began ${duration(sampled)} ago`)],
    chart({
      title: "Hit rate by cache size",
      points,
      height: 260,
      format: share,
      peakMin: 0.1,
      series: [
        { name: "Estimated", value: (it) => it.hit_rate },
        { name: "Measured", value: (it) => (it === today ? measured(traffic) : null), isDot: true },
      ],
      axis: {
        at: (it) => Math.log2(it.scale),
        tick: (it) => Number.isInteger(Math.log2(it.scale)) && bytes(it.size_bytes),
        label: (it) => `${bytes(it.size_bytes)}, ${scaleText(it.scale)}`,
      },
      mark: today && { point: today, text: "Today" },
    }),
  );
}

function evictions({ eviction_ages: ages, eviction_age_median_s: median }) {
  const title = "Age at eviction";
  if (!ages.length) return section(title, empty("No recent evictions", "Every block has stayed."));
  const total = ages.reduce((sum, it) => sum + it.blocks, 0);
  const last = Math.max(12, Math.log2(ages.at(-1).age_s));
  const points = Array.from({ length: last + 1 }, (_, place) => ({
    place,
    blocks: ages.find((it) => it.age_s === 2 ** place)?.blocks ?? 0,
  }));
  return section(
    [title, muted(`Half of ${counted(Math.round(total), "block")} within ${duration(median)}`)],
    chart({
      title: "Time from last use to eviction",
      points,
      format: share,
      peakMin: 0.1,
      isBars: true,
      series: [{ name: "Evicted blocks", value: (it) => it.blocks / total }],
      axis: {
        at: (it) => it.place,
        tick: (it) => `≤ ${shortAge(2 ** it.place)}`,
        label: (it) => `${shortAge(Math.floor(2 ** it.place / 2))} to ${shortAge(2 ** it.place)}`,
      },
      mark: { point: points[Math.min(last, Math.max(0, Math.ceil(Math.log2(median))))] },
    }),
  );
}

/** A row stands for one or more spaces, whose figures are added up. */
function columns(name, cell) {
  const sum = (value) => (row) => row.spaces.reduce((total, it) => total + value(it), 0);
  const [hits, blocks] = [sum((it) => it.hit_blocks), sum((it) => it.prompt_blocks)];
  const rate = (row) => (blocks(row) ? hits(row) / blocks(row) : -1);
  const size = (title, value, style = "number.optional") =>
    numberColumn(title, sum(value), bytes, style);
  return [
    nameColumn(name, cell),
    numberColumn("Hit rate", rate, (it) => (it < 0 ? muted(NONE) : share(it))),
    numberColumn("Blocks read", sum((it) => it.read_blocks), count, "number.extra"),
    size("From memory", (it) => it.memory_bytes),
    size("From flash", (it) => it.flash_bytes),
    size("Memory used", (it) => it.usage.memory_bytes, "number"),
    size("Flash used", (it) => it.usage.flash_bytes),
  ];
}

const noted = (text, note) => [text, note !== text && h("small.muted", note)];
const MODEL_COLUMNS = columns("Model", (it) => noted(it.name, counted(it.spaces.length, "space")));
const SPACE_COLUMNS = columns("Space", (it) => noted(it.name, it.spaces[0].model));

function tables(infos, report) {
  const spaces = infos.map((it) => ({ ...it, ...report.spaces[it.name] }));
  const models = [...new Set(spaces.map((it) => it.model))].sort();
  const of = (model) => spaces.filter((it) => it.model === model);
  const search = (it) => `${it.name} ${it.spaces[0].model}`;
  const byModel = models.map((name) => ({ name, spaces: of(name) }));
  const rows = models.flatMap(of).map((it) => ({ name: it.name, spaces: [it] }));
  return [
    section("Models", table({ name: "models", columns: MODEL_COLUMNS, rows: byModel, search })),
    section("Spaces", table({ name: "spaces", columns: SPACE_COLUMNS, rows, search })),
  ];
}

export const cache = {
  title: "KV cache",
  isLive: true,
  load: ({ tenant = "" }) => get("cache", { tenant }),
  render({ report, spaces, tenants }, _, session) {
    const none = empty("No KV spaces", "An inference engine creates its space when it connects.");
    if (!report) return [heading("KV cache"), none];
    return [
      heading(
        "KV cache",
        `Traffic of about the last ${duration(report.window_s)}`,
        session.role === "operator" &&
          picker("Tenant", tenants, report.tenant, (tenant) => url("cache", { tenant })),
      ),
      spaces.length
        ? [tiles(report), curve(report), evictions(report), tables(spaces, report)]
        : none,
    ];
  },
};
