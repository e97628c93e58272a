/* SPDX-License-Identifier: Apache-2.0
 *
 * The page in English. words_zh.js has the same entries. */
const english = (() => {
    const numbers = 'no one two three four five six seven eight nine ten eleven twelve'.split(' ');
    const spell = n => numbers[n] || String(n);
    const capital = text => text[0].toUpperCase() + text.slice(1);
    const plural = (n, word) => `${n} ${word}${n === 1 ? '' : 's'}`;
    const title = play => play.name.replace(/_/g, ' ');

    function list(items)
    {
        if (items.length < 2) return String(items);
        return `${items.slice(0, -1).join(', ')} and ${items.at(-1)}`;
    }

    /* ---- One round */
    const parts = [, , 'half', 'third', 'quarter', 'fifth', 'sixth', 'seventh', 'eighth', 'ninth'];

    /* What one message carries: "one eighth of its vector". */
    function cargo(play, fact, its)
    {
        if (movesBlocks(play)) {
            if (!fact.blocks) return 'some blocks';
            return fact.blocks === 1 ? 'one block' : `${spell(fact.blocks)} blocks`;
        }
        const owner = play.adds && !fact.complete ? its : 'the';
        const vector = play.adds && fact.complete ? 'finished sum' : 'vector';
        if (!fact.blocks) return `a part of ${owner} ${vector}`;
        if (fact.blocks === play.columns) return `${owner} whole ${vector}`;
        const [a, b] = fraction(fact.blocks, play.columns);
        const part = parts[b] || `${b}th`;
        const first = fact.differ ? 'a different ' : b === 2 ? '' : 'one ';
        const share = a === 1 ? first + part : `${spell(a)} ${part}s`;
        return `${share} of ${owner} ${vector}`;
    }

    function sentence(play, fact)
    {
        const {kind, senders, receivers, adds, everyone} = fact;
        const others = play.call.ranks - 1;
        const what = cargo(play, fact, 'its');
        const one = adds ? ', which adds it to its own.' : ', which keeps it.';
        const many = adds ? ', which add it to their own.' : ', which keep it.';
        if (kind === 'pairs') {
            const pairs = fact.pairs.slice(0, 4).map(pair => pair.join(' with ')).join(', ');
            const who = others === 1 ? 'The two ranks swap'
                                     : `${everyone ? 'All' : 'Some'} ranks swap in pairs ` +
                                           `(${pairs}${fact.pairs.length > 4 ? ', …' : ''})`;
            const then = adds ? 'adds what it gets to its own' : 'keeps what it gets';
            return `${who}: each sends ${what} and ${then}.`;
        }
        if (kind === 'all') return `Every rank sends ${what} to each of the others${many}`;
        if (kind === 'host')
            return `On each host, every rank sends ${what} to each of the others there${many}`;
        if (kind === 'single') {
            if (receivers.length === 1)
                return `Rank ${senders[0]} sends ${what} to rank ${receivers[0]}${one}`;
            const to = receivers.length === others ? 'all others' : `ranks ${list(receivers)}`;
            return `Rank ${senders[0]} sends ${what} to ${to}${many}`;
        }
        if (kind === 'collect') {
            const who = senders.length === others ? 'All others' : `Ranks ${list(senders)}`;
            return `${who} send ${cargo(play, fact, 'their')} to rank ${receivers[0]}${one}`;
        }
        if (kind === 'hops') {
            const {hops, back} = fact;
            const who = everyone ? 'Every rank sends' : `Ranks ${list(senders)} each send`;
            const next = back ? 'the rank before it' : 'the next rank';
            const far = `the rank${hops.length > 1 ? 's' : ''} ${list(hops.map(spell))} ` +
                        (back ? 'before it' : 'further on');
            const where = hops.length === 1 && hops[0] === 1 ? next : far;
            return `${who} ${what} to ${where}${hops.length === 1 ? one : many}`;
        }
        const ways = senders.slice(0, 4).map(rank => `${rank} to ${list(fact.to[rank])}`);
        if (senders.length > 4) ways.push('and so on');
        return `${capital(spell(senders.length))} ranks send ${cargo(play, fact, 'their')}: ` +
               `${ways.join(', ')}. It is ${adds ? 'added' : 'kept'} there.`;
    }

    const tell = (play, round) => factsOf(play, round).map(fact => sentence(play, fact)).join(' ');

    /* ---- What the operation is for: a headline, and the task */
    const vectors = 'Each has a long list of numbers, a <i>vector</i>.';
    const openings = {
        all_reduce: n => [`How ${n} processes add up their numbers`,
                          `${vectors} All of them need the sum of these vectors.`],
        reduce: n => [`How ${n} processes add up their numbers for one of them`,
                      `${vectors} One of them needs the sum of these vectors.`],
        reduce_scatter: n => [`How ${n} processes add up their numbers and share out the sum`,
                              `${vectors} Each needs one part of the sum of these vectors.`],
        all_gather: n => [`How ${n} processes tell each other what they have`,
                          'Each has a block of numbers. In the end all of them need all blocks.'],
        gather: () => ['How one process collects a block from each other one',
                       'Each has a block of numbers. One of them needs all blocks.'],
        broadcast:
            () => ['How one process tells the others what it has',
                   'One of them has a long list of numbers, a <i>vector</i>. All of them need it.'],
        scatter: () => ['How one process hands out blocks to all others',
                        'One of them has a block of numbers for each process.'],
        all_to_all: n => [`How ${n} processes send each other different things`,
                          'Each has a different block of numbers for every other one.'],
    };
    const opening = call => openings[call.op.replace(/_v$/, '')](spell(call.ranks));

    return {
        tag: 'en',
        title,
        about: play => play.about,
        heading: call => opening(call)[0],
        lead(plays) {
            const {call, adds} = plays[0];
            const who = `${capital(spell(call.ranks))} processes`;
            return [
                `${who} work on one task, such as training a model.`,
                opening(call)[1],
                adds ? 'For example, (1, 2) and (10, 20) give (11, 22).' : '',
                `This is called <code>${call.op}</code>.`,
                call.op === 'all_reduce'
                    ? 'If one process added up everything, all others would wait for it.'
                    : '',
                plays[1] ? 'Here are two ways to share the work. The same clock runs for both.'
                         : 'Here is a way to share the work.',
            ].join(' ');
        },
        reading(play) {
            return [
                '<b>How to read it.</b> Each row is a process. Its number is its <i>rank</i>.',
                /to_all/.test(play.call.op) ? 'The column says how many rows a block has to go.'
                : movesBlocks(play)         ? 'Each column is one block.'
                                            : 'Each column is a part of the vector.',
                play.adds ? 'Each stripe in it stands for the numbers of one rank.' : '',
                play.adds ? 'Adding puts stripes side by side.' : '',
                'Arrows show who sends to whom.',
            ].join(' ');
        },
        legend: {
            one: play => play.adds                     ? 'numbers of rank 1'
                         : /to_all/.test(play.call.op) ? 'for rank 1'
                                                       : 'from rank 1',
            some: 'ranks 1 to 3 added',
            full: 'all added: finished',
            flying: 'on its way',
            old: 'no longer needed',
        },
        host: n => `host ${n}`,
        wrong: 'These plans are wrong.',

        beginning: 'start',
        start: '<b>Start.</b> Press Play, or ▶ for one round.',
        tell,
        relay: 'Whoever has just received it sends it to the next one.',
        rounds: (first, last) => first < last ? `Rounds ${first} to ${last}.` : `Round ${first}.`,
        story(play, round, over, turns) {
            const after = over ? '<b>Done.</b>'
                          : turns
                              ? '<b>Now each rank has a finished part.</b> Next, the others get it.'
                              : '';
            return `<b>Round ${round} of ${play.count}.</b> ${tell(play, round)} ${after}`;
        },
        counts: (play, round, sent, remote, time) => [
            `round <b>${round}</b> of ${play.count}`,
            `most sent by one rank <b>${sent}</b>`,
            remote && `between hosts <b>${remote}</b>`,
            `total time <b>${time}</b>`,
        ],

        question: plays => plays[1] ? 'When is which one faster?' : 'How long does it take?',
        alone: (play, size, time, cost) =>
            `With ${size}, ${title(play)} takes <b>${time(sum(Object.values(cost)))}</b>: ` +
            `${time(cost.rounds)} for ${plural(play.count, 'round')}, ` +
            `${time(cost.messages)} to send ${plural(play.messages, 'message')}, ` +
            `and ${time(cost.bytes)} to move the bytes.`,
        verdict({winner, loser, reason, factor, even, never}, size, sent) {
            const most = (a, b) =>
                `no rank has to send more than ${a}; with the other one it is ${b}`;
            const why = {
                rounds: `it has ${plural(winner.count, 'round')}, the other one ${loser.count}, ` +
                    'and each round costs time, however little it carries',
                messages: most(plural(winner.messages, 'message'), loser.messages),
                bytes: winner.busiest / winner.columns < loser.busiest / loser.columns
                           ? most(sent(winner), sent(loser))
                           : 'it sends less data between the hosts',
                path: 'its ranks copy less, or wait less for each other',
            }[reason];
            const times = nice(+factor.toFixed(1));
            const result = factor < 1.03 ? 'there is <b>no difference</b> to speak of'
                : `<b>${title(winner)} is ${times} times as fast</b>: ${why}`;
            const turn = even ? `They are even at ${bytesText(even)}.`
                              : `${capital(title(never))} is not faster at any size.`;
            return `With ${size}, ${result}. ${turn}`;
        },
        betweenHosts: value => ` (between hosts ${value})`,
        attempt: (small, large) => `Try ${small} or ${large}.`,

        play: 'Play',
        pause: 'Pause',
        again: 'Again',
        /* Texts of the elements with this data-word, and of their attributes. */
        page: {
            'back.aria-label': 'One round back',
            'back.title': 'One round back (left arrow)',
            'next.aria-label': 'One round on',
            'next.title': 'One round on (right arrow)',
            'speed.aria-label': 'Speed',
            'lanes.aria-label': 'Time',
            'chart.aria-label': 'Time by size of the vector',
            'who.aria-label': 'Rank',
            slow: 'slow',
            normal: 'normal',
            fast: 'fast',
            waiting: 'waiting',
            moving: 'sending bytes',
            size: 'Size of the vector',
            alpha: 'Latency: how long the smallest message takes',
            issue: 'What each message costs its sender and receiver',
            beta: 'Bandwidth: how fast a rank sends',
            remoteAlpha: 'Latency between hosts',
            remoteBeta: 'Bandwidth between hosts, which the ranks of a host share',
            approximate: 'Times are approximate once a slider other than the size has moved.',
            glance: 'All rounds at a glance',
            planOf: 'What the library does on rank',
            planAbout:
                'The pictures are drawn from these lists, which the library carries out. ' +
                    '<code>from 2</code> is a message from rank 2. Marked: this round.',
            keys: 'Keys: space plays, arrows go round by round, Home and End.',
            made: 'Made by',
        },
    };
})();
