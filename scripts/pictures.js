/* SPDX-License-Identifier: Apache-2.0
 *
 * Pictures of algorithms as SVG, for pages that run no program. scripts/pictures has them drawn in
 * a page of `hocket show`, which knows what the ranks hold. */

/* '#e98478': what a color of the page is called in any program. */
function plainColor(color)
{
    const to = document.createElement('canvas').getContext('2d');
    to.fillStyle = color;
    to.fillRect(0, 0, 1, 1);
    const [red, green, blue] = to.getImageData(0, 0, 1, 1).data;
    return `#${(red << 16 | green << 8 | blue).toString(16).padStart(6, '0')}`;
}

const short = number => String(+number.toFixed(2));

function rectangle(x, y, width, height)
{
    return `M${short(x)} ${short(y)}h${short(width)}v${short(height)}h${short(-width)}z`;
}

/* size: of one cell. Neighbors are a pixel apart. */
function boxOf(rank, column, size, left = 0)
{
    return [left + column * (size.width + 1), rank * (size.height + 1), size.width, size.height];
}

/* Cells [{rank, column, set}] as one path for each color; `done` is that of a complete sum. */
function drawPaths(play, cells, size, left)
{
    const paths = {};
    const add = (name, ...box) => { paths[name] = (paths[name] || '') + rectangle(...box); };
    for (const {rank, column, set} of cells) {
        const [x, y, width, height] = boxOf(rank, column, size, left);
        if (play.adds && set === play.everyone) {
            add('done', x, y, width, height);
            continue;
        }
        const stripe = play.adds ? width / play.call.ranks : 0;
        for (let owner = 0; owner < play.call.ranks; owner++)
            if (set >>> owner & 1) add(owner, x + owner * stripe, y, stripe || width, height);
    }
    const path = ([name, data]) => `<path class="r${name}" d="${data}"/>`;
    return Object.entries(paths).map(path).join('');
}

function cellsOf(play, round)
{
    const cells = play.states[round].flatMap((row, rank) =>
        row.map((cell, column) => ({...cell, rank, column})));
    return cells.filter(cell => cell.needed);
}

function drawGround(play, size, left)
{
    const boxes = play.states[0].flatMap((row, rank) =>
        row.map((_, column) => rectangle(...boxOf(rank, column, size, left))));
    return `<path class="cell" d="${boxes.join('')}"/>`;
}

function wrap(play, width, height, label, style, content)
{
    const colors = readColors(play.call.ranks).rank.map((color, rank) =>
        `.r${rank}{fill:${plainColor(color)}}`);
    return [
        `<svg xmlns="http://www.w3.org/2000/svg" width="${width}" height="${height}"`,
        ` viewBox="0 0 ${width} ${height}" role="img" aria-label="${label}">`,
        `<style>${colors.join('')}`,
        '.cell{fill:#efece4}.rdone{fill:#2b4a5e}text{font:13px system-ui,sans-serif;fill:#57606a}',
        '@media(prefers-color-scheme:dark){',
        '.cell{fill:#23282e}.rdone{fill:#a9cbdc}text{fill:#9a9fa6}}',
        `${style}</style>`,
        `${content}</svg>`,
        '',
    ].join('\n');
}

/* What ranks hold at the start and after each round, side by side. */
function pictureRow(play)
{
    const size = {width: 19, height: 18};
    const [left, top, gap] = [48, 20, 16];
    const step = Math.max(play.columns * (size.width + 1), 56) + gap;
    const states = play.states.map((_, round) => {
        const x = left + round * step;
        return `<text x="${x}" y="-7">${round ? `round ${round}` : 'start'}</text>` +
            `${drawGround(play, size, x)}${drawPaths(play, cellsOf(play, round), size, x)}\n`;
    });
    const ranks = play.states[0].map((_, rank) =>
        `<text x="0" y="${rank * (size.height + 1) + 14}">rank ${rank}</text>`);
    const content = `<g transform="translate(0 ${top})">${ranks.join('')}\n${states.join('')}</g>`;
    const label = `${play.call.op} by ${play.name}, round by round`;
    const height = top + play.call.ranks * (size.height + 1);
    return wrap(play, left + play.states.length * step - gap, height, label, '', content);
}

/* Is a cell still where it is while the next round moves it, or a copy of it? */
function stays(play, round, {rank, column})
{
    if (round === play.count || play.states[round + 1][rank][column]?.needed) return true;
    return !play.rounds[round + 1].messages.some(message =>
        message.from === rank && message.values.some(value => value.column === column));
}

/* The same in motion, without a program: each state is visible for its time, while the blocks of
 * the next round fly over it. captions: for the first half, the second half and the end. */
function film(play, captions)
{
    const size = {width: 112, height: 30};
    const left = 30;
    const seconds = 1.6 * play.count + 3;
    const bottom = play.call.ranks * (size.height + 1);
    const half = Math.floor(play.count / 2);
    const percent = round => round > play.count ? 100 : short(100 * 1.6 * round / seconds);
    const styles = [];
    const parts = [drawGround(play, size, left)];
    const animate = (name, frames, rest) => {
        styles.push(`@keyframes ${name}{${frames}}`);
        styles.push(`.${name}{animation:${name} ${short(seconds)}s infinite;${rest}}`);
    };

    play.states.forEach((_, round) => {
        const [begin, end] = [percent(round), percent(round + 1)];
        const cells = cellsOf(play, round).filter(cell => stays(play, round, cell));
        const caption = captions[round === play.count ? 2 : round < half ? 0 : 1];
        /* A state that is there at once, without fading. */
        const visible = `0%,${end}%,to{opacity:0;animation-timing-function:step-end}` +
            `${begin}%{opacity:1;animation-timing-function:step-end}`;
        animate(`s${round}`, visible, `opacity:${round === half ? 1 : 0}`);
        parts.push(`<g class="s${round}">${drawPaths(play, cells, size, left)}`,
            `<text x="${left}" y="${bottom + 16}">${caption}</text>`);
        if (round < play.count) {
            const frames = `0%,${begin}%{transform:none;animation-timing-function:ease-in-out}` +
                `${end}%,to{transform:translateY(var(--y))}`;
            animate(`m${round}`, frames, '');
            for (const message of play.rounds[round + 1].messages) {
                const flying = message.values.map(value => ({...value, rank: message.from}));
                const way = (message.to - message.from) * (size.height + 1);
                parts.push(`<g class="m${round} fly" style="--y:${way}px">`,
                    `${drawPaths(play, flying, size, left)}</g>`);
            }
        }
        parts.push('</g>\n');
    });
    for (let rank = 0; rank < play.call.ranks; rank++)
        parts.push(`<text x="0" y="${rank * (size.height + 1) + 20}">${rank}</text>`);

    styles.push('.fly path{stroke:#22262b;stroke-width:.8}',
        '@media(prefers-color-scheme:dark){.fly path{stroke:#e6e4df}}',
        '@media(prefers-reduced-motion:reduce){*{animation:none!important}}');
    const label = `${play.call.ranks} ranks: ${play.call.op} by ${play.name}`;
    const width = left + play.columns * (size.width + 1);
    return wrap(play, width, bottom + 24, label, styles.join('\n'), parts.join(''));
}
