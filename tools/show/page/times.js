/* SPDX-License-Identifier: Apache-2.0
 *
 * Interpolates the library's predictions, which `hocket show` embeds. play.times has a row for each
 * size: bytes, the predicted microseconds, and the prediction for each of TERMS alone. Plans that
 * cannot finish have no rows. `model` holds the positions of the sliders. */

const TERMS = ['alpha', 'issue', 'beta', 'remoteAlpha', 'remoteBeta', 'reduce']; /* hk_tool_term */

function predictionAt({times}, size)
{
    const i = Math.max(1, times.findIndex(([bytes]) => bytes >= size));
    const [low, high] = [times[i - 1], times[i]];
    const weight = Math.max(0, (size - low[0]) / (high[0] - low[0]));
    return low.map((value, k) => value + weight * (high[k] - value)).slice(1);
}

/* Splits the time among TERMS. A slider scales its term. Terms overlap, so the total lies between
 * their maximum and their sum; it keeps the position between these that was predicted. */
function termsOf(play, model, size = model.size)
{
    if (!play.times.length) return {alpha: play.count};
    const [total, ...predicted] = predictionAt(play, size);
    const moved = TERMS.map((name, k) => {
        const ratio = model[name] / play.call.model[name] || 1;
        return /beta/i.test(name) ? predicted[k] / ratio : predicted[k] * ratio;
    });
    const rest = terms => sum(terms) - Math.max(...terms);
    const excess = Math.max(0, total - Math.max(...predicted));
    const serial = Math.min(1, excess / rest(predicted) || 0);
    const combine = terms => Math.max(...terms) + serial * rest(terms);
    const scale = total * combine(moved) / combine(predicted) / sum(moved) || 0;
    return Object.fromEntries(TERMS.map((name, k) => [name, moved[k] * scale]));
}

const timeOf = (play, model, size) => sum(Object.values(termsOf(play, model, size)));

function costOf(play, model)
{
    const {alpha, issue, beta, remoteAlpha, remoteBeta, reduce} = termsOf(play, model);
    return {rounds: alpha + remoteAlpha, messages: issue, bytes: beta + remoteBeta + reduce};
}

/* When each round ends, and how much of it is not for bytes. A round has its share of each cost. */
function scheduleOf(play, model)
{
    const terms = termsOf(play, model);
    const most = key => play.rounds.map(round => Math.max(...round[key]));
    const [messages, sent, remote] = ['messagesBy', 'sentBy', 'remoteBy'].map(most);
    let end = 0;
    return play.rounds.map((_, k) => {
        const share = (us, weights) => us * weights[k] / sum(weights) || 0;
        const start = share(terms.alpha, messages.map(Math.sign)) + share(terms.issue, messages) +
                      share(terms.remoteAlpha, remote.map(Math.sign));
        end += start + share(terms.beta + terms.reduce, sent) + share(terms.remoteBeta, remote);
        return {start, end};
    });
}

/* Which of two is faster, by what factor and mostly why; and the size for which they are even. */
function compare(a, b, model)
{
    const lead = size => timeOf(b, model, size) - timeOf(a, model, size);
    const [winner, loser] = lead(model.size) >= 0 ? [a, b] : [b, a];
    const [less, more] = [costOf(winner, model), costOf(loser, model)];
    const reason = Object.keys(less).sort((x, y) => more[y] - less[y] - (more[x] - less[x]))[0];
    const fewer = key => winner[key] / winner.columns < loser[key] / loser.columns;
    const countsAgree = {
        rounds: winner.count < loser.count,
        messages: winner.messages < loser.messages,
        bytes: fewer('busiest') || fewer('remote'),
    };
    const sizes = a.times.map(([bytes]) => bytes).filter(size => Math.abs(lead(size)) > 1e-4);
    const i = sizes.findIndex(size => lead(size) * lead(sizes[0]) < 0);
    const [low, high] = [sizes[i - 1], sizes[i]];
    return {
        winner,
        loser,
        reason: countsAgree[reason] ? reason : 'path',
        factor: timeOf(loser, model) / timeOf(winner, model),
        even: i < 0 ? 0 : low + (high - low) * lead(low) / (lead(low) - lead(high)),
        never: lead(sizes[0]) < 0 ? a : b,
    };
}
