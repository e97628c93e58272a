/* SPDX-License-Identifier: Apache-2.0
 *
 * What happens in a round, as facts that a language puts into words (words_*.js). */

/* One fact for messages that are all added or all kept. kind: how they go.
 *   pairs     each sender swaps with one other rank
 *   all       every rank sends to each other one
 *   host      every rank sends to each other one on its host
 *   hops      each sender sends to the ranks that are `hops` further on (or before it, if `back`)
 *   single    one rank sends to `receivers`
 *   collect   several ranks send to one
 *   list      anything else */
function factOf(play, messages)
{
    const {ranks} = play.call;
    const to = Array.from({length: ranks}, () => []);
    const firstColumn = [];
    let differ = false;
    for (const message of messages) {
        to[message.from].push(message.to);
        firstColumn[message.from] ??= message.values[0].column;
        differ ||= firstColumn[message.from] !== message.values[0].column;
    }
    const senders = [...to.keys()].filter(rank => to[rank].length);
    const receivers = [...new Set(messages.map(message => message.to))].sort((a, b) => a - b);
    const blocks = messages[0].values.length;
    to.forEach(ranksOfOne => ranksOfOne.sort((a, b) => a - b));
    const fact = {
        senders,
        receivers,
        differ,
        to,
        everyone: senders.length === ranks,
        adds: messages[0].adds,
        blocks: messages.every(message => message.values.length === blocks) ? blocks : 0,
        complete:
            messages.every(message => message.values.every(value => value.set === play.everyone)),
    };
    const one = senders.every(rank => to[rank].length === 1);
    const wrap = hop => fact.everyone ? (hop + ranks) % ranks : hop;
    const hopsOf = rank => to[rank].map(other => wrap(other - rank)).sort((a, b) => a - b);
    const hops = hopsOf(senders[0]);
    const same = senders.every(rank => String(hopsOf(rank)) === String(hops));

    if (one && messages.every(message => to[message.to].includes(message.from))) {
        fact.kind = 'pairs';
        fact.pairs = senders.filter(rank => rank < to[rank][0]).map(rank => [rank, to[rank][0]]);
    } else if (fact.everyone && senders.every(rank => to[rank].length === ranks - 1)) {
        fact.kind = 'all';
    } else if (fact.everyone && play.call.hosts &&
               messages.every(m => !isRemote(play.call, m))) {
        fact.kind = 'host';
    } else if (senders.length === 1) {
        fact.kind = 'single';
    } else if (receivers.length === 1) {
        fact.kind = 'collect';
    } else if (same) {
        fact.kind = 'hops';
        fact.back = hops.every(hop => fact.everyone ? hop * 2 > ranks : hop < 0);
        fact.hops = hops.map(hop => !fact.back ? hop : fact.everyone ? ranks - hop : -hop);
        if (fact.hops.some(hop => hop < 0)) fact.kind = 'list';
    } else {
        fact.kind = 'list';
    }
    return fact;
}

/* Those that pass a test and those that do not, without a part that is empty. */
function split(messages, test)
{
    const parts = [messages.filter(test), messages.filter(message => !test(message))];
    return parts.filter(part => part.length);
}

/* Messages that are added and messages that are kept are told apart. So are those within hosts and
 * between them, if that makes the round regular. */
function factsOf(play, round)
{
    return split(play.rounds[round].messages, message => message.adds).flatMap(part => {
        const fact = factOf(play, part);
        if (fact.kind !== 'list') return [fact];
        return split(part, message => isRemote(play.call, message)).map(half => factOf(play, half));
    });
}

/* Does the operation hand blocks round, rather than a vector of which ranks hold parts? */
const movesBlocks = play => /gather|scatter|to_all/.test(play.call.op) && !play.adds;

/* Does this round send on what the round before has brought, and nothing else? */
function isRelay(play, round)
{
    const [before, now] = [round - 1, round].map(k => (play.rounds[k] || {messages: []}).messages);
    return before.length === 1 && now.length === 1 && before[0].to === now[0].from;
}

/* The share of a vector as a reduced fraction. */
function fraction(part, whole)
{
    let a = part;
    let b = whole;
    while (b)
        [a, b] = [b, a % b];
    return [part / a, whole / a];
}
