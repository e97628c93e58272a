// SPDX-License-Identifier: Apache-2.0
// The data, and formatting. Text from the trace is untrusted: it never goes through innerHTML.
const $ = id => document.getElementById(id);
const data = JSON.parse($('data').textContent);
const rowCount = Math.ceil(data.ranks.length / data.group);

// What a rank can be doing; each key is also a color of the style sheet.
const STATES = {
  compute: 'computing', hidden: 'computing, overlapped', transfer: 'transfer',
  wait: 'waiting for a rank', startup: 'start-up wait',
};

// The parts of a training step, in the order of the data, by color.
const PARTS = {
  input: 'input', model: 'forward and backward', optimizer: 'optimizer',
  copies: "the framework's copies", transfer: 'transfer', wait: 'waiting for a rank',
  compute: 'other',
};

function statesOf(figures) {
  const {time_ns, exposed_ns, hidden_ns, wait_ns, startup_ns} = figures;
  return {
    compute: Math.max(0, time_ns - exposed_ns - hidden_ns), hidden: hidden_ns,
    transfer: exposed_ns - wait_ns - startup_ns, wait: wait_ns, startup: startup_ns,
  };
}

function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

function scaled(value, base, units) {
  let unit = 0;
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= base;
  return `${value >= 999.5 ? Math.round(value) : Number(value.toPrecision(3))} ${units[unit]}`;
}

const duration = ns => ns ? scaled(ns, 1000, ['ns', 'µs', 'ms', 's']) : '0';
const size = bytes => scaled(bytes, 1024, ['B', 'KiB', 'MiB', 'GiB', 'TiB']);
const rate = bytes => scaled(bytes, 1000, ['B/s', 'kB/s', 'MB/s', 'GB/s']);
const percent = (part, whole) => `${(whole ? 100 * part / whole : 0).toFixed(1)} %`;
const counted = (n, noun) => `${n.toLocaleString('en')} ${noun}${n === 1 ? '' : 's'}`;
const largest = values => values.reduce((a, b) => Math.max(a, b), 0);
const ranksOf = row => data.ranks.slice(row * data.group, (row + 1) * data.group);
const isStraggler = row => Math.floor(data.straggler / data.group) === row;

function rowLabel(row) {
  const ranks = ranksOf(row);
  return ranks.length > 1 ? `${ranks[0].rank}–${ranks.at(-1).rank}` : `${ranks[0].rank}`;
}

const rowName = row => `${ranksOf(row).length > 1 ? 'ranks' : 'rank'} ${rowLabel(row)}`;

// Shows the lines beside the pointer, or hides the tooltip if there are none.
function showTooltip(event, lines) {
  const tooltip = $('tooltip');
  tooltip.hidden = !lines;
  if (!lines) return;
  tooltip.textContent = lines.join('\n');
  const left = Math.min(event.clientX + 14, innerWidth - tooltip.offsetWidth - 20);
  const fitsBelow = event.clientY + 18 + tooltip.offsetHeight < innerHeight;
  tooltip.style.left = `${Math.max(0, left)}px`;
  tooltip.style.top = `${event.clientY + (fitsBelow ? 18 : -10 - tooltip.offsetHeight)}px`;
}
