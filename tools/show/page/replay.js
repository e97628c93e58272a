/* SPDX-License-Identifier: Apache-2.0
 *
 * From the plans of all ranks, as `hocket plan` prints them, to rounds: what moves in each, and who
 * holds what after it. docs/internals/plan.md explains plans. */

/* 'out[5..0]' of 8 blocks: out5 out6 out7 out0 */
function placesOf(slice, blocks)
{
    const match = /^(in|out|temp)(?:\[(\d+)(?:\.\.(\d+))?\])?$/.exec(slice);
    if (!match) throw new Error(`not a slice: ${slice}`);
    const [, buffer, first, last] = match;
    const all = blocks[buffer];
    let count = first ? 1 : all;
    if (last) count = (last - first + all) % all + 1;
    return Array.from({length: count}, (_, i) => buffer + (Number(first || 0) + i) % all);
}

/* A step takes values from sources (places, or a message from a rank), combines them, stores them
 * in places, and sends them. Any of these may be missing. */
function readStep(rank, line, blocks)
{
    const text = line.replace(/^\s*\d+\s+/, '').replace(/ as \w+/g, ''); // not the wire format
    const send = /^(?:(.*), )?send (.*?) ?-> ([\d, ]+)$/.exec(text);
    const value = send ? send[1] : text;
    const step = {rank, line, places: [], sources: [], messages: []};
    if (send) step.messages = send[3].split(',').map(to => ({from: rank, to: Number(to), step}));
    if (!value) {
        step.sources = [{places: placesOf(send[2], blocks)}];
        return step;
    }
    const [to, what] = value.replace(/, \w+$/, '').split(' = ');
    if (!what) throw new Error(`this step moves no data: ${text}`);
    step.places = placesOf(to, blocks);
    step.sources = what.replace(/^\w+\((.*)\)$/, '$1')
                       .split(', ')
                       .map(source => /^from/.test(source) ? {from: Number(source.slice(5))}
                                                           : {places: placesOf(source, blocks)});
    return step;
}

function readPlans(text)
{
    const plans = [];
    let plan;
    for (const line of text.split('\n')) {
        const head = /^plan .*?, rank (\d+) of/.exec(line);
        const buffer = /^(in|out|temp)\s+(\d+) blocks?\b/.exec(line);
        if (head)
            plans[head[1]] = plan = {rank: Number(head[1]), blocks: {}, steps: []};
        else if (buffer)
            plan.blocks[buffer[1]] = Number(buffer[2]);
        else if (/^\s*\d+\s/.test(line))
            plan.steps.push(readStep(plan.rank, line, plan.blocks));
    }
    return plans;
}

const hostOf = (call, rank) => call.hosts ? call.hosts[rank] : 0;

const isRemote = (call, message) => hostOf(call, message.from) !== hostOf(call, message.to);
const sum = numbers => numbers.reduce((a, b) => a + b, 0);
const countBits = set => {
    let count = 0;
    for (; set; set &= set - 1)
        count++;
    return count;
};

/* A value is {column, set}: the column of the picture in which it stands, and whose numbers are in
 * it, a bit for each rank. A value stands in the same column on every rank, and no rank needs two
 * values of one column at once. So blocks move up and down only. */
function inputValue(call, rank, block)
{
    if (/gather/.test(call.op)) return {column: rank, set: 1 << rank};
    /* The column says how far the block goes, and the color where to. */
    if (/to_all/.test(call.op))
        return {column: (block - rank + call.ranks) % call.ranks, set: 1 << block};
    return {column: block, set: 1 << rank};
}

/* The k-th reading from a rank gets its k-th message to this one. Plans that are wrong may lack it.
 */
function matchMessages(steps)
{
    const lanes = {};
    for (const message of steps.flatMap(step => step.messages))
        (lanes[`${message.from}>${message.to}`] ??= []).push(message);
    for (const step of steps) {
        for (const source of step.sources) {
            if (source.places) continue;
            source.message = lanes[`${source.from}>${step.rank}`]?.shift();
            if (source.message) source.message.reader = step;
        }
    }
}

/* Who reads or writes a place waits for who wrote it. Who writes it also waits for who read it. */
function findDependencies(plan)
{
    const users = {};
    const of = place => users[place] ??= {readers: []};
    for (const step of plan.steps) {
        const read = step.sources.flatMap(source => source.places || []);
        step.waitsFor = new Set([
            ...[...read, ...step.places].map(place => of(place).writer),
            ...step.places.flatMap(place => of(place).readers),
        ]);
        step.waitsFor.delete(undefined);
        for (const place of read)
            of(place).readers.push(step);
        for (const place of step.places)
            users[place] = {writer: step, readers: []};
    }
}

/* Runs one step if all that it needs is there. memory: for each place, all values that it has had,
 * with the round in which each came and what has used it. */
function runStep(call, step, memory)
{
    const isThere = source => source.places ? source.places.every(place => memory[place])
                                            : source.message?.values;
    const before = [...step.waitsFor];
    if (before.some(other => other.round === undefined)) return false;
    if (!step.sources.every(isThere)) return false;
    const messages = step.sources.flatMap(source => source.message || []);
    const chain = (own, hop) => Math.max(
        0, ...before.map(own), ...messages.map(message => hop(message) + own(message.step)));
    step.round = chain(other => other.round, () => 1);
    step.remoteRounds = chain(other => other.remoteRounds,
                              message => isRemote(call, message) ? 1 : 0);

    const use = place => {
        const entry = memory[place].at(-1);
        entry.uses.push(...(step.places.length ? [step] : step.messages));
        return entry.value;
    };
    const operands = step.sources.map(source => source.message ? source.message.values
                                                               : source.places.map(use));
    const values = operands[0].map(
        (value, i) => ({
            column: value.column,
            set: operands.reduce((set, operand) => set | operand[i]?.set, 0),
        }));
    step.places.forEach((place, i) => {
        (memory[place] ??= []).push({value: values[i], born: step.round, uses: [...step.messages]});
    });
    for (const message of step.messages)
        message.values = values;
    return true;
}

/* Runs all steps; of plans that get stuck, those before. Returns the memory of each rank. */
function runAll(call, plans, steps)
{
    const memory = plans.map(plan => {
        const places = {};
        const hasInput = !/^(broadcast|scatter)$/.test(call.op) || plan.rank === call.root;
        for (let block = 0; hasInput && block < plan.blocks.in; block++)
            places['in' + block] = [{value: inputValue(call, plan.rank, block), born: 0, uses: []}];
        return places;
    });
    let left = steps;
    let before;
    do {
        before = left.length;
        left = left.filter(step => !runStep(call, step, memory[step.rank]));
    } while (left.length < before);
    return memory;
}

/* Messages by round. A message belongs to the round in which it is read. Of each rank: how many
 * messages and blocks it sends; of each host: how many blocks it sends to others. */
function collectRounds(call, steps, count)
{
    const zeros = () => Array(call.ranks).fill(0);
    const empty = () => ({messages: [], messagesBy: zeros(), sentBy: zeros(), remoteBy: zeros()});
    const rounds = Array.from({length: count + 1}, empty);
    const isRead = message => message.reader?.round !== undefined;
    for (const message of steps.flatMap(step => step.messages).filter(isRead)) {
        message.round = message.reader.round;
        const round = rounds[message.round];
        message.adds = message.reader.sources.length > 1;
        round.messages.push(message);
        round.messagesBy[message.from]++;
        round.sentBy[message.from] += message.values.length;
        if (isRemote(call, message))
            round.remoteBy[hostOf(call, message.from)] += message.values.length;
    }
    return rounds;
}

/* What a rank holds of each column after a round: rather what is still needed than what is not, and
 * rather what has more in it. */
function holdings(call, columns, places, rank, round)
{
    const row = Array(columns).fill(null);
    const keepsResult = !/^(reduce|gather)$/.test(call.op) || rank === call.root;
    for (const [place, entries] of Object.entries(places)) {
        const index = entries.findLastIndex(entry => entry.born <= round);
        if (index < 0) continue;
        const {value, born, uses} = entries[index];
        const isResult = keepsResult && /^out/.test(place) && index === entries.length - 1;
        const needed = isResult || uses.some(use => use.round > round);
        const weight = (needed ? 64 : 0) + countBits(value.set) + born / 4096;
        const other = row[value.column];
        if (!other || weight > other.weight) row[value.column] = {set: value.set, needed, weight};
    }
    return row;
}

/* The whole of it: {call, name, plans, rounds, states, ...}; states[k][rank][column] is what the
 * rank holds after round k. Sizes are in blocks. */
function replay(call, name, text)
{
    const plans = readPlans(text);
    const steps = plans.flatMap(plan => plan.steps);
    matchMessages(steps);
    plans.forEach(findDependencies);
    const memory = runAll(call, plans, steps);

    const count = Math.max(0, ...steps.map(step => step.round || 0));
    const columns = Math.max(plans[0].blocks.in, plans[0].blocks.out);
    const rounds = collectRounds(call, steps, count);
    const states = rounds.map(
        (_, k) => plans.map((plan, rank) => holdings(call, columns, memory[rank], rank, k)));
    const end = states[count];
    const isFinal = (cell, rank, column) => cell && cell.needed && end[rank][column].needed &&
                                            cell.set === end[rank][column].set;
    for (const state of states)
        state.forEach((row, rank) => row.forEach((cell, column) => {
            if (cell) cell.done = isFinal(cell, rank, column);
        }));
    const busiest = key => Math.max(
        ...plans.map((_, i) => sum(rounds.map(round => round[key][i]))));
    return {
        call,
        name,
        plans,
        columns,
        rounds,
        states,
        count,
        adds: /reduce/.test(call.op),
        everyone: 2 ** call.ranks - 1 | 0,
        wanted: end.flat().filter(cell => cell && cell.needed).length,
        remoteRounds: Math.max(0, ...steps.map(step => step.remoteRounds || 0)),
        messages: busiest('messagesBy'),
        busiest: busiest('sentBy'),
        remote: busiest('remoteBy'),
        total: sum(rounds.flatMap(round => round.sentBy)),
    };
}
