// SPDX-License-Identifier: Apache-2.0
// The timeline. Each pixel column of a row stacks the shares of the states within its time.
const canvas = $('timeline');
const LEFT = data.group > 1 ? 116 : 64, AXIS = 22, LANE = 15, MAX_LANES = 4;
const END = Math.max(data.end_ns, 1);
const view = {from: 0, to: END, selection: null};

// A set of time as sorted segments, with the time covered before each. See trace_timeline.c.
function decodeSet(encoded) {
  const {bin_ns, digits} = data.timeline;
  const n = bin_ns ? encoded.length : encoded.length / 3;
  const [from, to, share, before] = [0, 1, 2, 3].map(() => new Float64Array(n));
  for (let i = 0; i < n; i++) {
    from[i] = (i ? to[i - 1] : 0) + (bin_ns ? 0 : encoded[3 * i]);
    to[i] = from[i] + (bin_ns || encoded[3 * i + 1]);
    share[i] = bin_ns ? digits.indexOf(encoded[i]) / (digits.length - 1) : 1;
    before[i] = i ? before[i - 1] + share[i - 1] * (to[i - 1] - from[i - 1]) : 0;
  }
  return {from, to, share, before, peer: i => bin_ns ? undefined : encoded[3 * i + 2]};
}

// The last segment that starts by that time, or -1.
function segmentAt(set, time) {
  let low = 0, high = set.from.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (set.from[middle] <= time) low = middle + 1; else high = middle;
  }
  return low - 1;
}

function coveredUntil(set, time) {
  const i = segmentAt(set, time);
  return i < 0 ? 0 : set.before[i] + set.share[i] * (Math.min(time, set.to[i]) - set.from[i]);
}

// Gives each event the first free lane, and returns the number of lanes.
function assignLanes(events, firstLane) {
  const ends = [];
  for (const event of events.sort((a, b) => a.from - b.from || b.to - a.to)) {
    let lane = 0;
    while (lane < MAX_LANES - 1 && ends[lane] > event.from) lane++;
    ends[lane] = Math.max(ends[lane] ?? 0, event.to);
    event.lane = firstLane + lane;
  }
  return ends.length;
}

const rows = data.timeline.rows.map((sets, row) => {
  const [busy, exposed, waiting, startup] = sets.map(decodeSet);
  const ranks = ranksOf(row);
  return {
    // Nested, and in the order of painting.
    sets: {hidden: busy, transfer: exposed, wait: waiting, startup},
    from: Math.min(...ranks.map(rank => rank.from_ns)),
    to: largest(ranks.map(rank => rank.from_ns + rank.time_ns)),
    events: [],
  };
});
for (const {op, name, list} of data.timeline.events) {
  for (let i = 0; i < list.length; i += 5) {
    const [row, from, length, bytes, failed] = list.slice(i, i + 5);
    rows[row].events.push({op, name, from, to: from + length, bytes, failed});
  }
}
for (const row of rows) {
  row.lanes = assignLanes(row.events.filter(event => event.op), 0);
  row.lanes += assignLanes(row.events.filter(event => !event.op), row.lanes);
}

const plotWidth = () => Math.max(canvas.clientWidth - LEFT, 1);
const timeAt = x => view.from + (x - LEFT) / plotWidth() * (view.to - view.from);
const xOf = time => LEFT + (time - view.from) / (view.to - view.from) * plotWidth();
const clampedX = time => Math.min(Math.max(xOf(time), LEFT), canvas.clientWidth);

// Sets the position of each row, and returns the height of the canvas.
function layOut() {
  const details = $('details').checked;
  const strip = details ? 22 : Math.min(Math.max(Math.floor(520 / rowCount) - 1, 4), 30);
  let y = AXIS;
  for (const row of rows) {
    const height = strip + (details ? row.lanes * LANE + 9 : strip > 12 ? 4 : 1);
    Object.assign(row, {y, strip, height});
    y += height;
  }
  return y + 6;
}

// The time in seconds, with the digits that tell apart two times `step` ns from each other.
function seconds(time, step) {
  return `${(time / 1e9).toFixed(Math.min(Math.max(9 - Math.floor(Math.log10(step)), 0), 9))} s`;
}

function drawAxis(pen, color) {
  const wanted = (view.to - view.from) * 120 / plotWidth();
  const power = 10 ** Math.floor(Math.log10(wanted));
  const step = power * [1, 2, 5, 10].find(factor => factor * power >= wanted);
  pen.fillStyle = color.soft;
  for (let tick = Math.ceil(view.from / step); tick * step <= view.to; tick++) {
    const x = Math.round(xOf(tick * step)), text = seconds(tick * step, step);
    pen.fillRect(x, 4, 1, AXIS - 6);
    if (x + 4 + pen.measureText(text).width < canvas.clientWidth) pen.fillText(text, x + 4, 10);
  }
}

function drawStates(pen, color, row) {
  pen.fillStyle = color.compute;
  pen.fillRect(clampedX(row.from), row.y, clampedX(row.to) - clampedX(row.from), row.strip);
  const width = plotWidth(), step = (view.to - view.from) / width;
  for (const [state, set] of Object.entries(row.sets)) {
    pen.fillStyle = color[state];
    for (let x = 0, before = coveredUntil(set, view.from); x < width; x++) {
      const until = coveredUntil(set, view.from + (x + 1) * step);
      const height = row.strip * (until - before) / step;
      if (height > 0.05) pen.fillRect(LEFT + x, row.y + row.strip - height, 1, height);
      before = until;
    }
  }
}

function drawEvents(pen, color, row) {
  for (const event of row.events) {
    if (event.to < view.from || event.from > view.to) continue;
    const x = clampedX(event.from), width = clampedX(event.to) - x;
    const y = row.y + row.strip + 1 + event.lane * LANE, text = event.op || event.name;
    pen.fillStyle = event.failed ? color.bad : event.op ? color.operation : color.span;
    pen.fillRect(x, y, Math.max(width - 1, 0.7), LANE - 1);
    pen.fillStyle = event.failed ? color.paper : color.ink;
    if (width < 30) continue;
    const fitting = Math.floor(text.length * (width - 6) / pen.measureText(text).width);
    pen.fillText(fitting < text.length ? `${text.slice(0, fitting - 2)}…` : text, x + 3, y + 8);
  }
}

function drawTimeline() {
  const height = layOut(), style = getComputedStyle(canvas), color = {};
  for (const name of [...Object.keys(STATES), 'paper', 'ink', 'soft', 'bad', 'operation', 'span'])
    color[name] = style.getPropertyValue(`--${name}`);
  const scale = Math.min(devicePixelRatio, 16000 / height); // browsers limit a canvas's size
  canvas.style.height = `${height}px`;
  canvas.width = canvas.clientWidth * scale;
  canvas.height = height * scale;
  const pen = canvas.getContext('2d');
  pen.scale(scale, scale);
  pen.font = '11px system-ui, sans-serif';
  pen.textBaseline = 'middle';
  drawAxis(pen, color);
  const every = 2 ** Math.ceil(Math.log2(Math.max(16 / rows[0].height, 1)));
  const straggler = rows.find((_, i) => isStraggler(i));
  rows.forEach((row, i) => {
    drawStates(pen, color, row);
    if ($('details').checked) drawEvents(pen, color, row);
    const isCrowded = i % every || straggler && Math.abs(row.y - straggler.y) < 12;
    pen.fillStyle = row === straggler ? color.bad : color.soft;
    if (row === straggler || !isCrowded) pen.fillText(rowName(i), 0, row.y + row.strip / 2 + 1);
  });
  if (view.selection) {
    pen.globalAlpha = 0.25;
    pen.fillStyle = color.soft;
    pen.fillRect(view.selection[0], 0, view.selection[1] - view.selection[0], height);
  }
  const step = (view.to - view.from) / 100;
  $('range').textContent = `${seconds(view.from, step)} to ${seconds(view.to, step)}`;
}

// Shows `length` ns, with `time` at the fraction `at` of the width.
function showRange(time, at, length) {
  length = Math.min(Math.max(length, 1000, 16 * data.timeline.bin_ns), END);
  view.from = Math.min(Math.max(time - at * length, 0), END - length);
  view.to = view.from + length;
  drawTimeline();
}

function describePoint(x, y) {
  const i = rows.findIndex(row => y >= row.y && y < row.y + row.height);
  if (i < 0 || x < LEFT) return null;
  const row = rows[i], from = timeAt(x), to = timeAt(x + 1), [first] = ranksOf(i);
  const place = data.group > 1 ? '' : ` (${first.host}, pid ${first.pid})`;
  const lines = [`${rowName(i)}${place} at ${seconds(from, to - from)}`];
  if (to < row.from || from > row.to) return [...lines, 'not traced'];
  const covered = Object.values(row.sets).map(s => coveredUntil(s, to) - coveredUntil(s, from));
  const nested = [to - from, ...covered, 0], {wait} = row.sets;
  const late = data.ranks[wait.peer(segmentAt(wait, to))];
  Object.entries(STATES).forEach(([state, name], k) => {
    const share = Math.round(100 * (nested[k] - nested[k + 1]) / (to - from));
    if (late && state === 'wait') name = `waiting for rank ${late.rank}`;
    if (share > 0) lines.push(share < 100 ? `${name}: ${share} %` : name);
  });
  for (const event of row.events.filter(e => e.from <= to && e.to >= from).slice(0, 6)) {
    const parts = event.op ? [event.op, event.name, size(event.bytes)] : [`span ${event.name}`];
    parts.push(duration(event.to - event.from), event.failed && 'failed');
    lines.push(parts.filter(Boolean).join(', '));
  }
  return lines;
}

function pressKey(key) {
  const length = view.to - view.from;
  const action = {
    'ArrowLeft': [0.75, 1], 'ArrowRight': [0.25, 1], '+': [0.5, 0.5], '=': [0.5, 0.5],
    '-': [0.5, 2], '0': [0.5, Infinity],
  }[key];
  if (action) showRange(view.from + length / 2, action[0], length * action[1]);
  return Boolean(action);
}

function listenToTimeline() {
  for (const button of document.querySelectorAll('[data-key]'))
    button.onclick = () => pressKey(button.dataset.key);
  canvas.onkeydown = event => event.ctrlKey || event.metaKey || !pressKey(event.key);
  canvas.onpointerdown = event => {
    if (event.button) return;
    view.selection = [event.offsetX, event.offsetX];
    canvas.setPointerCapture(event.pointerId);
  };
  canvas.onpointermove = event => {
    showTooltip(event, !view.selection && describePoint(event.offsetX, event.offsetY));
    if (!view.selection) return;
    view.selection[1] = event.offsetX;
    drawTimeline();
  };
  canvas.onpointerup = canvas.onpointercancel = () => {
    const [left, right] = (view.selection ?? [0, 0]).sort((a, b) => a - b);
    view.selection = null;
    if (right - left > 4) showRange(timeAt(left), 0, timeAt(right) - timeAt(left));
    else drawTimeline();
  };
  canvas.onpointerleave = event => showTooltip(event, null);
  canvas.addEventListener('wheel', event => {
    if (!event.ctrlKey && !event.metaKey) return;
    event.preventDefault();
    const length = (view.to - view.from) * 1.004 ** event.deltaY;
    showRange(timeAt(event.offsetX), (event.offsetX - LEFT) / plotWidth(), length);
  }, {passive: false});
  $('details').onchange = onresize = drawTimeline;
  matchMedia('(prefers-color-scheme: dark)').onchange = drawTimeline;
}

function showTimeline() {
  const {bin_ns, shortest_ns, events} = data.timeline;
  $('details').disabled = !events.length;
  $('details').checked = events.length > 0 && rowCount <= 8;
  $('resolution').textContent = [
    bin_ns && `This trace is large, so time is averaged over ${duration(bin_ns)}.`,
    data.group > 1 && `A row is the mean of ${data.group} ranks.`,
    shortest_ns && `Operations and spans shorter than ${duration(shortest_ns)} are left out.`,
  ].filter(Boolean).join(' ');
  listenToTimeline();
  drawTimeline();
}
