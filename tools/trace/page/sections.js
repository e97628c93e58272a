// SPDX-License-Identifier: Apache-2.0
// The summary, the wait matrix and the tables.

// A stacked bar of {color: value}, in which `whole` is the full width.
function bar(values, whole) {
  return element('div', {className: 'bar'}, ...Object.entries(values).map(([color, value]) =>
    element('i', {style: `width: ${whole ? 100 * value / whole : 0}%; background: var(--${color})`})
  ));
}

function legend(prefix, names, values, whole) {
  return Object.entries(names).map(([color, name]) => {
    const swatch = element('i', {style: `background: var(--${color})`});
    const share = element('b', {id: `${prefix}-${color}`}, percent(values[color], whole));
    return element('span', {}, swatch, `${name} `, share);
  });
}

function tableRow(cells, className = '') {
  return element('tr', {className}, ...cells.map(cell => element('td', {}, cell)));
}

// A long table shows its first rows and the straggler's, and the rest on request.
function fillTable(id, header, body) {
  $(id).append(element('tr', {}, ...header.map(name => element('th', {}, name))));
  body.forEach((row, i) => {
    row.hidden = body.length > 12 && i > 8 && row.className !== 'straggler';
    $(id).append(row);
  });
  const hidden = body.filter(row => row.hidden);
  const onclick = event => {
    for (const row of hidden) row.hidden = false;
    event.target.remove();
  };
  if (hidden.length) $(id).after(element('button', {onclick}, `Show ${hidden.length} more`));
}

const rankRow = (rank, cells) =>
  tableRow([rank.rank, ...cells], rank === data.ranks[data.straggler] ? 'straggler' : '');

// One row for the job, then one for each rank.
function fillRankTable(id, header, cellsOf) {
  fillTable(id, ['Rank', ...header], [
    tableRow(['all', ...cellsOf(data.total)], 'total'),
    ...data.ranks.map(rank => rankRow(rank, cellsOf(rank))),
  ]);
}

function showSummary() {
  document.title = `hocket trace ${data.folder}`;
  const machines = counted(data.clocks, 'machine');
  $('about').textContent = [
    `Trace ${data.folder}: ${counted(data.ranks.length, 'rank')} on ${machines}`,
    counted(data.communicators, 'communicator'), duration(data.end_ns),
    data.clock_error_ns && `clocks aligned within ${duration(data.clock_error_ns)}`,
  ].filter(Boolean).join(', ') + '. ';
  const problems = data.checks.filter(
    check => check.verdict === 'problem' && check.name !== 'combined');
  const found = `${counted(problems.length, 'problem')} in the checklist`;
  if (problems.length) $('about').append(element('a', {href: '#checklist'}, found));

  const missing = [
    data.missing_files && `${counted(data.missing_files, 'file')} missing`,
    data.unfinished_files && `${counted(data.unfinished_files, 'file')} without an end`,
    data.dropped && `${counted(data.dropped, 'event')} lost`,
  ].filter(Boolean);
  $('partial').hidden = !missing.length;
  $('partial').textContent = `Partial trace: ${missing.join(', ')}.`;
  if (data.unfinished_files)
    $('partial').append(' Such files lack their last events and the bytes sent.');

  const states = statesOf(data.total);
  $('shares').append(bar(states, data.total.time_ns));
  $('legend').append(...legend('share', STATES, states, data.total.time_ns));
}

function showSteps() {
  const mean = data.total.step;
  if (!mean) return;
  const partsOf = step =>
    Object.fromEntries(Object.keys(PARTS).map((color, i) => [color, step.part_ns[i]]));
  const longest = largest(data.ranks.map(rank => rank.step?.ns ?? 0));
  $('training').hidden = false;
  $('parts').append(...legend('part', PARTS, partsOf(mean), mean.ns));
  fillRankTable('steps', ['Step', '', 'Page faults', 'Garbage collection'], ({step}) => {
    if (!step) return ['–'];
    const parts = bar(partsOf(step), longest);
    const lines = Object.values(PARTS).map((name, i) => `${name}: ${duration(step.part_ns[i])}`);
    parts.onpointermove = event => showTooltip(event, lines);
    parts.onpointerleave = event => showTooltip(event, null);
    const collections = data.live ? 'not measured' : duration(step.gc_ns);
    return [duration(step.ns), parts, duration(step.fault_ns), collections];
  });
}

function showMatrix() {
  const matrix = $('matrix'), withNumbers = rowCount <= 8;
  // Waits far below a tenth of the run stay pale, even if they are the longest.
  const most = Math.max(largest(data.wait_ns), data.group * data.end_ns / 10);
  const every = 2 ** Math.ceil(Math.log2(Math.max(rowCount / (data.group > 1 ? 8 : 16), 1)));
  const height = withNumbers ? 30 : Math.min(Math.floor(400 / rowCount), 24);
  const label = (row, className) =>
    element('span', {className}, row % every ? '' : withNumbers && className ? rowName(row)
      : `${ranksOf(row)[0].rank}`);
  matrix.classList.toggle('numbers', withNumbers);
  matrix.style.gridTemplate =
    `22px repeat(${rowCount}, ${height}px) / max-content repeat(${rowCount}, minmax(0, 1fr))`;
  matrix.append(element('span', {className: 'row'}, 'waited for'));
  for (let column = 0; column < rowCount; column++) matrix.append(label(column, ''));
  data.wait_ns.forEach((ns, i) => {
    const row = Math.floor(i / rowCount), column = i % rowCount, share = most ? ns / most : 0;
    if (!column) matrix.append(label(row, 'row'));
    const cell = element('div', {}, withNumbers && row !== column ? duration(ns) : '');
    cell.style.background = `color-mix(in srgb, var(--wait) ${100 * share}%, var(--compute))`;
    if (share > 0.7) cell.style.color = '#111';
    cell.onpointermove = event =>
      showTooltip(event, [`${rowName(row)} waited ${duration(ns)} for ${rowName(column)}`]);
    matrix.append(cell);
  });
  matrix.onpointerleave = event => showTooltip(event, null);

  const late = data.ranks.filter(rank => rank.caused_ns).sort((a, b) => b.caused_ns - a.caused_ns);
  if (!late.length) return $('late').replaceWith('No rank waited for another.');
  fillTable('late', ['Late rank', 'Host', 'Others waited', 'Of communication'], late.map(rank =>
    rankRow(rank, [rank.host, duration(rank.caused_ns),
                   percent(rank.caused_ns, data.total.exposed_ns)])));
}

function showBandwidth() {
  const fastest = Math.max(data.link, largest(data.ranks.map(rank => rank.rate)));
  const ofLink = data.link ? [`Of ${rate(data.link)}`] : [];
  fillRankTable('rates', ['Sent', 'Rate', ...ofLink, ''], figures => [
    size(figures.sent_bytes), rate(figures.rate),
    ...ofLink.map(() => percent(figures.rate, data.link)), bar({transfer: figures.rate}, fastest),
  ]);
  const sizes = [...data.sizes].sort((a, b) => b.transfer_ns - a.transfer_ns);
  fillTable('sizes', ['Operation', 'Mean size', 'Count', 'Transfer', 'Bandwidth'], sizes.map(s =>
    tableRow([s.op, size(s.bytes / s.count), s.count.toLocaleString('en'), duration(s.transfer_ns),
              s.transfer_ns ? rate(1e9 * s.bytes / s.transfer_ns) : '–'])));
}

function showOverlap() {
  fillRankTable('overlap', ['In flight', 'Overlap', 'Exposed', 'Waiting', ''], figures => [
    percent(figures.in_flight_ns, figures.time_ns),
    percent(figures.hidden_ns, figures.in_flight_ns),
    percent(figures.exposed_ns, figures.time_ns), percent(figures.wait_ns, figures.time_ns),
    bar(statesOf(figures), figures.time_ns),
  ]);
}

function showChecks() {
  const order = check => ['problem', 'ok', 'skipped'].indexOf(check.verdict);
  for (const check of [...data.checks].sort((a, b) => order(a) - order(b))) {
    const text = element('div', {}, check.measured);
    const add = (label, words) => text.append(element('p', {}, element('b', {}, label), words));
    if (check.remedy) add('Remedy: ', check.remedy);
    if (check.speedup) add('Predicted speedup: ', check.speedup.toFixed(2));
    $('checks').append(tableRow([check.verdict, check.name, text], check.verdict));
  }
}

showSummary();
showSteps();
showMatrix();
showBandwidth();
showOverlap();
showChecks();
showTimeline();
