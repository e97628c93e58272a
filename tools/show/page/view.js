/* SPDX-License-Identifier: Apache-2.0
 *
 * The page: one or two algorithms on one clock, and what the reader can change. If the page has
 * more algorithms, the reader chooses which two. */
const $ = selector => document.querySelector(selector);
const call = JSON.parse($('#call').textContent);
const model = {size: 65536, ...call.model};
const languages = {en: english, zh: chinese};
const lessMotion = matchMedia('(prefers-reduced-motion: reduce)');
const known = [...document.querySelectorAll('script.plans')];
const load = ({dataset, textContent}) => Object.assign(
    replay(call, dataset.name, textContent),
    {about: dataset.about, times: JSON.parse(dataset.times)});
const plays = known.slice(0, 2).map(load);
const timed = plays[0].times.length > 0; /* otherwise the clock counts rounds */
let words = languages[document.documentElement.lang];
let colors;
let now = 0;          /* microseconds on the clock */
let until = Infinity; /* where playing stops */
let playing = 0;      /* the number of the run that plays; 0: none */
let runs = 0;
let speed = 1;
let rankShown = 0;   /* whose steps are below */
let rankPicked = -1; /* the same, if the reader has chosen it */
let laneScale = 1;   /* percent of the bars' width for a microsecond */

/* ---- Numbers as text */
const nice = value => value >= 1000 ? Math.round(value).toLocaleString('en')
                                    : String(+value.toPrecision(3));

function timeText(us)
{
    if (!timed) return '–';
    if (us < 1e3) return `${nice(us)} µs`;
    return us < 1e6 ? `${nice(us / 1e3)} ms` : `${nice(us / 1e6)} s`;
}

function bytesText(bytes)
{
    const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
    let unit = 0;
    let value = bytes;
    for (; value >= 1024 && unit < 4; unit++)
        value /= 1024;
    return `${nice(value)} ${units[unit]}`;
}

/* ---- Time */
const horizon = () => Math.max(...plays.map(play => play.schedule.at(-1).end));
const isNear = (a, b) => Math.abs(a - b) <= horizon() * 1e-9;

/* The round of a moment, and how much of it is over. */
function whereIs(play, time)
{
    const round = play.schedule.findIndex(({end}) => end >= time || isNear(end, time));
    if (round < 0) return [play.count, 1];
    const {end} = play.schedule[round];
    if (!round || isNear(end, time)) return [round, 1];
    const begin = play.schedule[round - 1].end;
    return [round, (time - begin) / (end - begin)];
}

function momentOf(play, round, part = 1)
{
    if (round <= 0) return 0;
    const {end} = play.schedule[round];
    return end - (1 - part) * (end - play.schedule[round - 1].end);
}

function goTo(time)
{
    playing = 0;
    now = Math.max(0, Math.min(horizon(), time));
    show();
}

function start()
{
    if (playing) return;
    if (isNear(now, horizon())) now = 0;
    const me = playing = ++runs;
    const seconds = Math.min(26, Math.max(6, ...plays.map(play => 1.5 * play.count)));
    let before = performance.now();
    const frame = time => {
        if (playing !== me) return;
        const end = Math.min(until, horizon());
        const step = Math.max(0, time - before) / 1000 * speed * horizon() / seconds;
        now = Math.min(end, now + step);
        before = time;
        if (now === end) playing = 0;
        show();
        requestAnimationFrame(frame);
    };
    requestAnimationFrame(frame);
    show();
}

function toggle()
{
    if (playing) return goTo(now);
    until = Infinity;
    start();
}

/* To where the next round of either algorithm ends, or back to the one before. */
function hop(forward)
{
    const stops = plays.flatMap(play => play.schedule.map(({end}) => end)).sort((a, b) => a - b);
    const other = time => !isNear(time, now);
    if (!forward) return goTo(stops.findLast(time => time < now && other(time)) ?? 0);
    until = stops.find(time => time > now && other(time)) ?? horizon();
    if (lessMotion.matches)
        goTo(until);
    else if (until > now)
        start();
}

/* ---- What is on the page */
function make(html, properties)
{
    const template = document.createElement('template');
    template.innerHTML = html;
    return Object.assign(document.adoptNode(template.content.firstElementChild), properties);
}

function layoutOf(play)
{
    return layOut(play, play.canvas.clientWidth, innerWidth < 800 && plays.length > 1);
}

function writeWords()
{
    document.documentElement.lang = words.tag;
    const other = Object.values(languages).find(language => language !== words);
    $('#language').textContent = {en: 'English', zh: '中文'}[other.tag];
    $('#language').lang = other.tag;
    for (const element of document.querySelectorAll('[data-word]')) {
        const name = element.dataset.word;
        if (words.page[name]) element.innerHTML = words.page[name];
        for (const attribute of ['aria-label', 'title'])
            if (words.page[`${name}.${attribute}`])
                element.setAttribute(attribute, words.page[`${name}.${attribute}`]);
    }
    $('h1').textContent = words.heading(call);
    $('#lead').innerHTML = words.lead(plays);
    $('#reading').innerHTML = words.reading(plays[0]);
    $('#finding').textContent = call.finding && `${words.wrong} ${call.finding}`;
    $('#question').textContent = words.question(plays);

    const [play] = plays;
    const entries = [[{set: 2}, words.legend.one(play)]];
    if (play.adds && call.ranks > 3) entries.push([{set: 14}, words.legend.some]);
    if (play.adds) entries.push([{set: play.everyone}, words.legend.full]);
    entries.push([{set: 2, flying: true}, words.legend.flying]);
    entries.push([{set: 2, needed: false}, words.legend.old]);
    $('#legend').replaceChildren(
        ...entries.map(([cell, text]) => make(`<span><canvas></canvas>${text}</span>`, {cell})));
}

function chooserOf(side)
{
    const select = make('<select>');
    known.forEach((element, i) => {
        const name = words.title({name: element.dataset.name});
        select.add(new Option(name, i, false, element.dataset.name === plays[side].name));
    });
    select.onchange = () => {
        plays[side] = load(known[select.value]);
        now = 0;
        build();
        $('#stage').children[side].querySelector('select').focus();
    };
    return select;
}

function buildPanel(play, side)
{
    const panel = make(`<div class="panel"><div><h2></h2><div class="small soft about"></div></div>
    <canvas role="img"></canvas><p class="say"></p><div class="counts"></div></div>`);
    [play.canvas, play.say, play.counts] = [...panel.children].slice(1);
    panel.querySelector('h2').append(known.length > 2 ? chooserOf(side) : words.title(play));
    panel.querySelector('.about').textContent = words.about(play);
    play.canvas.onclick = event => {
        const {top, pitch} = layoutOf(play);
        pick(top.findIndex(y => event.offsetY >= y - 3 && event.offsetY < y + pitch - 3));
    };
    return panel;
}

/* All rounds in words. Rounds that read alike are told once. */
function tellRounds(play)
{
    const tell = round => isRelay(play, round) ? words.relay : words.tell(play, round);
    const list = make('<ul>');
    let first = 1;
    for (let round = 1; round <= play.count; round++) {
        const text = tell(round);
        if (round < play.count && tell(round + 1) === text) continue;
        list.append(make(`<li><b>${words.rounds(first, round)}</b> ${text}</li>`));
        first = round + 1;
    }
    return list;
}

/* All states in a row, and what leads from one to the next. */
function buildRounds(play)
{
    play.strip = make('<div class="strip">');
    play.states.forEach((_, round) => {
        const button = make(`<button><canvas></canvas>${round || words.beginning}</button>`);
        button.firstChild.style.width = `clamp(54px, ${100 / (play.count + 1)}cqw - 15px, 110px)`;
        button.onclick = () => goTo(momentOf(play, round));
        play.strip.append(button);
    });
    const title = make('<h3 class="small soft">', {textContent: words.title(play)});
    $('#rounds').append(title, play.strip, tellRounds(play));
}

function build()
{
    writeWords();
    document.body.className = plays[1] ? 'two' : 'one';
    $('#stage').replaceChildren(...plays.map(buildPanel));
    $('#rounds').replaceChildren();
    plays.forEach(buildRounds);
    for (const play of plays) {
        play.lane = make('<div class="lane">');
        play.text = make('<pre>');
    }
    $('#lanes').replaceChildren(...plays.map(play => play.lane), make('<div class="head">'));
    $('#texts').replaceChildren(...plays.map(play => play.text));
    pick(rankPicked);
    repaint();
}

/* Shows the steps of this rank below the pictures. */
function pick(rank)
{
    if (rank >= 0) rankShown = rankPicked = rank;
    $('#who').value = rankShown;
    for (const play of plays) {
        play.text.replaceChildren(...play.plans[rankShown].steps.map(
            step => make('<span>', {textContent: step.line, step})));
        play.shown = '';
    }
    if (plays[0].schedule) show();
}

/* ---- One moment */
function drawMoment(play, round, part)
{
    const width = play.canvas.clientWidth;
    const layout = layoutOf(play);
    const flying = part < 1 && !lessMotion.matches;
    const to = prepare(play.canvas, width, layout.height);
    const {messages} = play.rounds[round];
    play.canvas.style.height = `${layout.height}px`;

    to.globalAlpha = flying ? 1 - .6 * Math.min(1, 7 * part, 7 * (1 - part)) : 1;
    drawState(to, play, colors, layout, flying ? round - 1 : round);
    to.globalAlpha = 1;
    drawNames(to, play, colors, layout, rankPicked, words.host);
    if (round === play.count && !flying) return;
    to.globalAlpha = messages.length > 3 * call.ranks ? .25 : .8;
    to.strokeStyle = to.fillStyle = flying ? colors.mark : colors.soft;
    drawArcs(to, play, layout, messages);
    to.globalAlpha = 1;
    if (flying)
        drawFlight(to, play, colors, layout, messages, part);
    else
        drawArrivals(to, colors, layout, messages);
}

/* Does every rank have a finished part for the first time, while others are missing? */
function isTurn(play, round)
{
    const each = k => play.states[k].every(row => row.some(cell => cell && cell.done));
    const done = play.states[round].flat().filter(cell => cell && cell.done).length;
    return play.adds && each(round) && !each(round - 1) && done < play.wanted;
}

/* What changes with the round only, not with every frame. */
function tellRound(play, round, over)
{
    const key = `${round} ${over}`;
    if (play.shown === key) return;
    play.shown = key;
    const last = round === play.count;
    const bytes = blocks => bytesText(blocks / play.columns * model.size);
    const most = name => Math.max(...play.rounds[0][name].map(
        (_, i) => sum(play.rounds.slice(0, round + 1).map(one => one[name][i]))));
    play.say.ariaLive = playing ? 'off' : 'polite';
    play.say.innerHTML = round === 0 ? words.start
        : words.story(play, round, over && last, !last && isTurn(play, round));
    play.canvas.setAttribute('aria-label', play.say.textContent);
    const remote = call.hosts ? bytes(most('remoteBy')) : '';
    const counts = words.counts(play, round, bytes(most('sentBy')), remote,
        timeText(timeOf(play, model)));
    play.counts.innerHTML = counts.filter(Boolean).map(text => `<span>${text}</span>`).join('');
    play.lane.querySelectorAll('i').forEach(
        (bar, i) => bar.classList.toggle('now', i + 1 === round && !(last && over)));
    [...play.strip.children].forEach(
        (button, i) => button.toggleAttribute('aria-current', i === round));
    for (const {step, classList} of play.text.children) {
        const reads = step.round === round && step.sources.some(source => source.message);
        classList.toggle('now',
                         round > 0 && (reads || step.messages.some(one => one.round === round)));
    }
}

function show()
{
    for (const play of plays) {
        const [round, part] = whereIs(play, now);
        drawMoment(play, round, part);
        tellRound(play, round, part === 1);
    }
    const ended = now > 0 && isNear(now, horizon());
    const lanes = $('#lanes');
    $('.head').style.left = `${laneScale * now}%`;
    $('#clock').textContent = timeText(now);
    $('#play').textContent = playing ? words.pause : ended ? words.again : words.play;
    lanes.setAttribute('aria-valuemax', horizon());
    lanes.setAttribute('aria-valuenow', now);
    lanes.setAttribute('aria-valuetext', timeText(now));
}

/* ---- What if: sizes and links */
const knobs = [
    /* name, base, lowest and highest exponent, text */
    ['size', 2, 8, 30, bytesText],
    ['alpha', 10, -1, 3, timeText],
    ['issue', 10, -2, 2, timeText],
    ['beta', 10, -2, 2, value => `${nice(value)} GB/s`],
    ['remoteAlpha', 10, -1, 4, timeText],
    ['remoteBeta', 10, -2, 2, value => `${nice(value)} GB/s`],
];

function buildKnobs()
{
    for (const [name, base, low, high] of knobs) {
        if (/^remote/.test(name) && !call.hosts) continue;
        const knob = make(`<label><span data-word="${name}"></span><output></output></label>`);
        const range = `min="${low}" max="${high}" step="${base === 2 ? 1 : 'any'}"`;
        knob.append(make(`<input type="range" id="${name}" ${range}>`));
        knob.lastElementChild.oninput = event => change(name, base ** event.target.value);
        $('#knobs').append(knob);
    }
}

/* The picture that takes longest stays where it is in its round. */
function change(name, value)
{
    const longest = plays.reduce((a, b) => timeOf(b, model) > timeOf(a, model) ? b : a);
    const [round, part] = whereIs(longest, now);
    model[name] = value;
    reckon();
    now = momentOf(longest, round, part);
    show();
}

function reckon()
{
    for (const play of plays) {
        play.schedule = scheduleOf(play, model);
        play.shown = '';
    }
    for (const [name, base, , , text] of knobs) {
        const input = $(`#${name}`);
        if (!input) continue;
        input.value = Math.log(model[name]) / Math.log(base);
        const far = call.hosts && call.far[name] * model[name] / call.model[name];
        input.previousElementSibling.textContent =
            text(model[name]) + (far ? words.betweenHosts(text(far)) : '');
    }
    drawLanes();
    if (!timed) return;
    drawChart();
    const attempt = log => `<button value="${log}">${bytesText(2 ** log)}</button>`;
    const sent = play => bytesText(play.busiest / play.columns * model.size);
    const size = bytesText(model.size);
    const verdict = plays[1] ? words.verdict(compare(...plays, model), size, sent)
        : words.alone(plays[0], size, timeText, costOf(plays[0], model));
    $('#verdict').innerHTML = `${verdict} ${words.attempt(attempt(10), attempt(26))}`;
}

function widthOf(text, pixels)
{
    const to = $('canvas').getContext('2d');
    to.font = `${pixels}px system-ui, sans-serif`;
    return to.measureText(text).width;
}

/* The time of each round as a bar, with room for the labels behind them. */
function drawLanes()
{
    const width = $('#lanes').clientWidth;
    const label = play => `${words.title(play)}, ${timeText(timeOf(play, model))}`;
    laneScale = Math.min(...plays.map(play => 100 * (1 - (widthOf(label(play), 12) + 14) / width) /
                                              timeOf(play, model)));
    for (const play of plays) {
        let begin = 0;
        play.lane.replaceChildren();
        for (const {start: waiting, end} of play.schedule.slice(1)) {
            const bar = make('<i><u></u></i>');
            bar.style.left = `${laneScale * begin}%`;
            bar.style.width = `${laneScale * (end - begin)}%`;
            bar.firstChild.style.width = `${100 * waiting / (end - begin)}%`;
            play.lane.append(bar);
            begin = end;
        }
        const text = make('<em>', {textContent: label(play)});
        text.style.left = `${laneScale * begin}%`;
        play.lane.append(text);
    }
}

/* Time by size; both axes are logarithmic. */
function drawChart()
{
    const [least, most] = [2 ** 8, 2 ** 30];
    const width = Math.max(300, $('#chart').clientWidth);
    const height = 250;
    const right = width - 16 - Math.max(...plays.map(play => widthOf(words.title(play), 14)));
    const low = Math.log10(Math.min(...plays.map(play => timeOf(play, model, least))));
    const high = Math.log10(Math.max(...plays.map(play => timeOf(play, model, most))));
    const x = size => 60 + (Math.log2(size) - 8) / 22 * (right - 60);
    const y = time => height - 26 - (Math.log10(time) - low) / (high - low) * (height - 44);
    const text = (left, top, anchor, color, what) =>
        `<text x="${left}" y="${top}" text-anchor="${anchor}" fill="var(--${color})">` +
        `${what}</text>`;

    const ends = plays.map(play => y(timeOf(play, model, most)));
    if (plays[1] && Math.abs(ends[0] - ends[1]) < 16) {
        const upper = ends[0] <= ends[1] ? 0 : 1;
        const middle = (ends[0] + ends[1]) / 2;
        ends[upper] = middle - 8;
        ends[1 - upper] = middle + 8;
    }
    const parts = [2 ** 10, 2 ** 20, most].map(
        size => text(x(size), height - 6, 'middle', 'soft', bytesText(size)));
    for (let power = Math.ceil(low); power <= high; power++) {
        const line = y(10 ** power);
        parts.push(`<path d="M60 ${line}H${right}" stroke="var(--line)"/>`,
                   text(54, line + 4, 'end', 'soft', timeText(10 ** power)));
    }
    plays.forEach((play, side) => {
        const color = side ? 'mark' : 'ink';
        const points =
            Array.from({length: 89}, (_, i) => 2 ** (8 + i / 4))
                .map(size => `${x(size).toFixed(1)} ${y(timeOf(play, model, size)).toFixed(1)}`);
        const [left, top] = [x(model.size), y(timeOf(play, model))];
        parts.push(`<path class="curve" stroke="var(--${color})" d="M${points.join('L')}"/>`,
            `<circle cx="${left}" cy="${top}" r="5" fill="var(--${color})"/>`,
            text(right + 8, ends[side] + 4, 'start', color, words.title(play)));
    });
    $('#chart').setAttribute('viewBox', `0 0 ${width} ${height}`);
    $('#chart').innerHTML = parts.join('');
}

/* ---- The reader's hands */
function repaint()
{
    colors = readColors(call.ranks);
    for (const {firstChild: canvas, cell} of $('#legend').children) {
        const to = prepare(canvas, 44, 20);
        to.strokeStyle = colors.ink;
        drawCell(to, plays[0], colors, cell, {x: 1, y: 1, width: 42, height: 18}, cell.flying);
    }
    for (const play of plays)
        [...play.strip.children].forEach(
            (button, round) => drawThumbnail(button.firstChild, play, colors, round));
    reckon();
    show();
}

function scrub(event)
{
    const {left, width} = $('#lanes').getBoundingClientRect();
    goTo((event.clientX - left) / width * 100 / laneScale);
}

function pressKey(event)
{
    const {target, key} = event;
    if (/INPUT|SELECT/.test(target.tagName) || event.ctrlKey || event.metaKey || event.altKey)
        return;
    if (key === ' ' && target.tagName === 'BUTTON') return;
    const actions = {
        ' ': toggle,
        ArrowRight: () => hop(true),
        ArrowLeft: () => hop(false),
        Home: () => goTo(0),
        End: () => goTo(horizon()),
    };
    if (!actions[key]) return;
    event.preventDefault();
    actions[key]();
}

function listen()
{
    $('#play').onclick = toggle;
    $('#next').onclick = () => hop(true);
    $('#back').onclick = () => hop(false);
    $('#speed').onchange = event => { speed = Number(event.target.value); };
    $('#who').onchange = event => pick(Number(event.target.value));
    $('#verdict').onclick = event => {
        if (event.target.value) change('size', 2 ** event.target.value);
    };
    $('#language').onclick = () => {
        words = words === english ? chinese : english;
        build();
    };
    $('#lanes').onpointerdown = event => {
        $('#lanes').setPointerCapture(event.pointerId);
        scrub(event);
    };
    $('#lanes').onpointermove = event => {
        if (event.buttons) scrub(event);
    };
    addEventListener('keydown', pressKey);
    addEventListener('resize', () => {
        reckon();
        show();
    });
    matchMedia('(prefers-color-scheme: dark)').onchange = repaint;
    for (const [name, print] of [['beforeprint', true], ['afterprint', false]]) {
        addEventListener(name, () => {
            document.documentElement.toggleAttribute('data-print', print);
            repaint();
        });
    }
}

/* page.html#round=3&size=64M opens at that moment, so a text can point at it. */
const wish = new URLSearchParams(location.hash.slice(1));
const size = /^(\d+)([KMG]?)$/.exec(wish.get('size'));
if (size) model.size = Math.min(2 ** 30, size[1] * 1024 ** ' KMG'.indexOf(size[2] || ' '));
for (let rank = 0; rank < call.ranks; rank++)
    $('#who').add(new Option(rank));
if (!timed) $('.what').style.display = 'none';
buildKnobs();
listen();
build();
goTo(momentOf(plays[0], Math.min(plays[0].count, Number(wish.get('round')) || 0)));
