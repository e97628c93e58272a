/* SPDX-License-Identifier: Apache-2.0
 *
 * Pictures of what ranks hold. A block is a cell of the picture. What is reduced has a stripe for
 * each rank whose numbers are in it, at the place of that rank. Stripes that are added never
 * overlap, so a block that arrives lands in the gaps. */

/* The colors of the page, as its style sheet has them now. */
function readColors(ranks)
{
    const style = getComputedStyle(document.documentElement);
    const value = name => style.getPropertyValue(`--${name}`).trim();
    const colors = {};
    for (const name of ['paper', 'ink', 'soft', 'cell', 'done', 'mark'])
        colors[name] = value(name);
    const hue = rank => (25 + 360 * rank / ranks) % 360;
    colors.rank = Array.from({length: ranks}, (_, rank) =>
        `oklch(${value('light')} ${value('chroma')} ${hue(rank)})`);
    return colors;
}

/* Gives a canvas this size, clears it, and returns what draws on it. */
function prepare(canvas, width, height)
{
    const scale = Math.max(2, devicePixelRatio || 1);
    const to = canvas.getContext('2d');
    canvas.width = Math.round(width * scale);
    canvas.height = Math.round(height * scale);
    to.scale(scale, scale);
    to.font = '600 13px system-ui, sans-serif';
    to.textBaseline = 'middle';
    return to;
}

/* cell: {set, needed} or null. flying: it is on its way, and has an outline instead of a ground. */
function drawCell(to, play, colors, cell, box, flying)
{
    const {x, y, width, height} = box;
    const {ranks} = play.call;
    const fill = color => {
        to.fillStyle = color;
        to.beginPath();
        to.roundRect(x, y, width, height, Math.min(3, width / 8));
        to.fill();
    };
    if (!flying) fill(colors.cell);
    if (!cell) return;
    const alpha = to.globalAlpha;
    if (cell.needed === false) to.globalAlpha *= .2;
    if (!play.adds || cell.set === play.everyone) {
        fill(play.adds ? colors.done : colors.rank[31 - Math.clz32(cell.set)]);
        if (flying) to.stroke();
    } else {
        for (let rank = 0, end; rank < ranks; rank = end + 1) {
            for (end = rank; end < ranks && cell.set >>> end & 1; end++) {
                to.fillStyle = colors.rank[end];
                to.fillRect(x + width * end / ranks, y, width / ranks + .3, height);
            }
            if (flying && end > rank)
                to.strokeRect(x + width * rank / ranks - .5, y - .5,
                              width * (end - rank) / ranks + 1, height + 1);
        }
    }
    to.globalAlpha = alpha;
}

/* Where ranks and columns stand in a picture of this width. tight: it shares a narrow window. */
function layOut(play, width, tight)
{
    const {call, columns} = play;
    const left = 74;
    const size = [4, 8, 16, 32].findIndex(most => call.ranks <= most);
    const pitch = (tight ? [40, 27, 20, 14] : [54, 36, 25, 16])[size];
    const column = (width - left) / columns;
    const gap = call.hosts ? 24 : 0;
    const order = [...Array(call.ranks).keys()].sort((a, b) => hostOf(call, a) - hostOf(call, b) ||
                                                               a - b);
    const top = [];
    order.forEach((rank, i) => { top[rank] = 4 + i * pitch + (hostOf(call, rank) + 1) * gap; });
    const box = (rank, i) => ({
        x: left + i * column + 2,
        y: top[rank],
        width: column - (call.ranks > 16 ? 2 : 4),
        height: pitch - (pitch < 30 ? 4 : 6),
    });
    return {left, pitch, top, box, height: Math.max(...top) + pitch};
}

/* What ranks hold between two rounds. */
function drawState(to, play, colors, layout, round)
{
    play.states[round].forEach((row, rank) =>
        row.forEach((cell, i) => drawCell(to, play, colors, cell, layout.box(rank, i))));
}

/* Ranks and hosts; picked: the rank that the reader has chosen. */
function drawNames(to, play, colors, layout, picked, hostName)
{
    const named = new Set();
    layout.top.forEach((y, rank) => {
        const host = hostOf(play.call, rank);
        to.textAlign = 'right';
        to.fillStyle = rank === picked ? colors.mark : colors.ink;
        to.fillText(rank, layout.left - 6, y + (layout.pitch - 6) / 2);
        if (!play.call.hosts || named.has(host)) return;
        named.add(host);
        to.textAlign = 'left';
        to.fillStyle = colors.soft;
        to.fillText(hostName(host), layout.left + 2, y - 11);
    });
}

/* Arcs in the margin: who sends to whom. */
function drawArcs(to, play, layout, messages)
{
    const middle = rank => layout.top[rank] + (layout.pitch - 6) / 2;
    const x = layout.left - 26;
    for (const message of messages) {
        const from = middle(message.from);
        const down = Math.sign(middle(message.to) - from);
        const end = middle(message.to) - down * 3;
        const reach = Math.sqrt(Math.abs(end - from) / (layout.height - layout.pitch));
        const out = x - 12 - 34 * reach;
        to.lineWidth = 1.2 + message.values.length / play.columns;
        to.beginPath();
        to.moveTo(x, from + down * 3);
        to.bezierCurveTo(out, from, out, end, x - 3, end);
        to.stroke();
        to.beginPath();
        to.moveTo(x + 2, end);
        to.lineTo(x - 5, end - 3.5);
        to.lineTo(x - 5, end + 3.5);
        to.fill();
    }
}

/* Blocks on their way; part: how much of the way is done, from 0 to 1. */
function drawFlight(to, play, colors, layout, messages, part)
{
    const eased = part < .5 ? 4 * part ** 3 : 1 - (2 - 2 * part) ** 3 / 2;
    const lift = 3 * Math.min(1, 7 * part, 7 * (1 - part));
    to.lineWidth = 1;
    to.strokeStyle = colors.ink;
    for (const message of messages) {
        for (const value of message.values) {
            const box = layout.box(message.from, value.column);
            box.y += (layout.top[message.to] - layout.top[message.from]) * eased + lift;
            box.height -= 2 * lift;
            drawCell(to, play, colors, value, box, true);
        }
    }
}

/* Frames around what has just arrived. */
function drawArrivals(to, colors, layout, messages)
{
    to.lineWidth = 2;
    to.strokeStyle = colors.mark;
    for (const message of messages) {
        for (const value of message.values) {
            const {x, y, width, height} = layout.box(message.to, value.column);
            to.beginPath();
            to.roundRect(x - 1, y - 1, width + 2, height + 2, 4);
            to.stroke();
        }
    }
}

/* The small picture of a state. */
function drawThumbnail(canvas, play, colors, round)
{
    const width = 110 / play.columns;
    const height = Math.max(4, width * .8);
    const to = prepare(canvas, 110, height * play.call.ranks);
    play.states[round].forEach((row, rank) => row.forEach((cell, i) => {
        const box = {x: i * width, y: rank * height, width: width - 1, height: height - 1};
        drawCell(to, play, colors, cell, box);
    }));
}
