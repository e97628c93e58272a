/* SPDX-License-Identifier: Apache-2.0
 *
 * How long an algorithm takes: the model of `hocket plan --cost`, which docs/internals/plan.md
 * explains. `model` has its figures: microseconds, GB/s (1000 bytes a microsecond), and the bytes
 * of the full vector. */

function costOf(play, model, size = model.size)
{
    const block = size / play.columns / 1000;
    return {
        rounds: play.count * model.alpha + play.remoteRounds * (model.remoteAlpha - model.alpha),
        messages: play.messages * model.issue,
        bytes: play.busiest * block / model.beta + play.remote * block / model.remoteBeta,
    };
}

function timeOf(play, model, size)
{
    const cost = costOf(play, model, size);
    return cost.rounds + cost.messages + cost.bytes;
}

/* When each round ends, and how much of it is not for bytes. A round has its share of each cost. */
function scheduleOf(play, model)
{
    const cost = costOf(play, model);
    const most = key => play.rounds.map(round => Math.max(...round[key]));
    const remote = most('remoteBy');
    const weights = {
        rounds: play.rounds.map((_, k) => k && (remote[k] ? model.remoteAlpha : model.alpha)),
        messages: most('messagesBy'),
        bytes: most('sentBy').map((sent, k) => sent / model.beta + remote[k] / model.remoteBeta),
    };
    const share = (key, k) => cost[key] * weights[key][k] / (sum(weights[key]) || 1);
    let end = 0;
    return play.rounds.map((_, k) => {
        const start = share('rounds', k) + share('messages', k);
        end += start + share('bytes', k);
        return {start, end};
    });
}

/* Which of two is faster, by what factor and mostly why; and the size for which they are even. */
function compare(a, b, model)
{
    const [winner, loser] = timeOf(a, model) <= timeOf(b, model) ? [a, b] : [b, a];
    const [less, more] = [costOf(winner, model), costOf(loser, model)];
    const reason = Object.keys(less).sort((x, y) => more[y] - less[y] - (more[x] - less[x]))[0];
    const fixed = timeOf(b, model, 0) - timeOf(a, model, 0);
    const perByte = (costOf(a, model, 1e9).bytes - costOf(b, model, 1e9).bytes) / 1e9;
    const even = fixed / perByte;
    return {
        winner,
        loser,
        reason,
        factor: timeOf(loser, model) / timeOf(winner, model),
        even: even > 0 && Number.isFinite(even) ? even : 0,
        never: timeOf(a, model, 256) > timeOf(b, model, 256) ? a : b,
    };
}
