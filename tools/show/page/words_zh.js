/* SPDX-License-Identifier: Apache-2.0
 *
 * 中文页面。各项与 words_en.js 一一对应，句子则按中文的习惯另写。 */
const chinese = (() => {
    const digits = '零一二三四五六七八九十';
    const spell = n => n === 2 ? '两' : digits[n] || ` ${n} `;
    const list = items => [...items].join('、');

    const names = {
        binary_tree: ['二叉树', '沿二叉树汇总到根，再原路发回；轮数少，长向量可以分段流水传输'],
        binomial: ['二项树', '每一轮，参与的进程数翻一倍；轮数少，但每次都传整个向量'],
        bruck: ['Bruck 算法', '每一轮传的块数翻倍；轮数最少，进程数不必是 2 的幂'],
        chain: ['链式', '一个接一个往下传；数据量最少，长向量可以分段流水传输'],
        circulant: ['循环图', '沿环跳着传，跨度逐轮减半；不管有多少进程，轮数和数据量都最少'],
        direct: ['直接发送', '谁需要就直接发给谁；轮数最少，但消息多'],
        halving_doubling: ['折半加倍', '先交换越来越小的一半，再反过来拼齐；轮数和数据量都少'],
        hierarchical_chain: ['分层链式', '从一台主机传到下一台，再发给主机内部；跨主机的数据量最少'],
        hierarchical_circulant: ['分层循环图', '与“分层环形”相同，但主机之间跳着传；轮数更少'],
        hierarchical_direct: ['分层直发', '与“分层环形”相同，但主机之间一步到位；轮数更少'],
        hierarchical_ring:
            ['分层环形', '先在主机内部汇总，再沿主机的环传，最后回到主机内部；跨主机的数据量最少'],
        leaders: ['主机代表', '每台主机由一个进程汇总并与其他主机交换；主机之间只要一轮，适合短向量'],
        one_shot:
            ['一步到位', '每个进程都把整个向量发给所有进程，各自求和；只要一轮，适合极短的向量'],
        pairwise: ['两两轮换', '一次只跟一个对象交换；同时在途的消息少'],
        recursive_doubling: ['递归加倍', '交换整个向量，距离逐轮翻倍；轮数最少，数据量最大'],
        recursive_halving: ['递归折半', '交换的部分逐轮减半，最后送到该拿的进程手里；轮数少'],
        reduce_broadcast:
            ['先汇总再广播', '0 号进程收齐、求和，再发给大家；消息少，但 0 号成了瓶颈'],
        ring: ['环形', '数据沿着环传；数据量最少，但进程越多，等待越久'],
        scatter_all_gather:
            ['先分发再补齐', '根进程先把向量分段发下去，大家再互相补齐；适合长向量'],
        site_direct: ['站点直发', '站点内部和站点之间都直接发送；每条上行链路只经过一次'],
        site_ring: ['站点环形', '站点内部沿环传，站点之间也沿环传；每条上行链路只经过一次'],
    };
    const title = play => names[play.name]?.[0] || play.name;

    /* ---- 一轮 */

    /* 一条消息带的东西：“自己向量的八分之一” */
    function cargo(play, fact)
    {
        if (movesBlocks(play)) return fact.blocks ? `${spell(fact.blocks)}块数据` : '若干块数据';
        const vector = !play.adds ? '向量' : fact.complete ? '总和' : '自己向量';
        if (!fact.blocks) return `${vector}的一部分`;
        if (fact.blocks === play.columns)
            return {向量: '整个向量', 总和: '整个总和', 自己向量: '自己的整个向量'}[vector];
        const [a, b] = fraction(fact.blocks, play.columns);
        if (b === 2) return `${vector}的一半`;
        return b <= 10 ? `${vector}的${digits[b]}分之${digits[a]}` : `${vector}的 ${a}/${b}`;
    }

    function sentence(play, fact)
    {
        const {kind, senders, receivers, adds, everyone} = fact;
        const others = play.call.ranks - 1;
        const what = cargo(play, fact) + (fact.differ && kind !== 'pairs' ? '（各不相同）' : '');
        const then = adds ? '，对方收到后加到自己的数上。' : '，对方收到后留下。';
        if (kind === 'pairs') {
            const pairs = list(fact.pairs.slice(0, 4).map(pair => pair.join(' 和 ')));
            const who = others === 1 ? '两个进程互换数据'
                                     : `${everyone ? '所有' : '一部分'}进程两两交换` +
                                           `（${pairs}${fact.pairs.length > 4 ? '……' : ''}）`;
            const after = adds ? '再把收到的加到自己的数上' : '并留下收到的';
            return `${who}：各自发出${what}，${after}。`;
        }
        if (kind === 'all') return `每个进程都向其他所有进程发送${what}${then}`;
        if (kind === 'host') return `在每台主机内部，每个进程都向其他进程发送${what}${then}`;
        if (kind === 'single') {
            const all = receivers.length === others && others > 1;
            const to = all ? '其他所有进程' : ` ${list(receivers)} 号进程`;
            return `${senders[0]} 号进程把${what}发给${to}${then}`;
        }
        if (kind === 'collect') {
            const who = senders.length === others ? '其他所有进程' : `${list(senders)} 号进程`;
            const after = adds ? '加到自己的数上' : '收下';
            return `${who}把${what}发给 ${receivers[0]} 号进程，由它${after}。`;
        }
        if (kind === 'hops') {
            const {hops, back} = fact;
            const who = everyone ? '每个进程' : `${list(senders)} 号进程`;
            const next = back ? '上一个进程' : '下一个进程';
            const far = `${back ? '往前' : '往后'}数第 ${list(hops)} 个进程`;
            return `${who}都把${what}发给${hops.length === 1 && hops[0] === 1 ? next : far}${then}`;
        }
        const ways = senders.slice(0, 4).map(rank => `${rank} 发给 ${list(fact.to[rank])}`);
        if (senders.length > 4) ways.push('等等');
        const after = adds ? '收到的加到自己的数上' : '收到的留下';
        return `${spell(senders.length).trimStart()}个进程发送${what}：${ways.join('，')}。${after}。`;
    }

    const tell = (play, round) => factsOf(play, round).map(fact => sentence(play, fact)).join('');

    /* ---- 这个操作是做什么的：标题和任务 */
    const vectors = '每个进程手里有一长串数，称为<i>向量</i>。';
    const openings = {
        all_reduce:
            n => [`${n}个进程怎样把各自的数加在一起`, `${vectors}大家都要得到所有向量之和。`],
        reduce:
            n => [`${n}个进程怎样把数汇总给其中一个`, `${vectors}其中一个进程要得到所有向量之和。`],
        reduce_scatter: n => [`${n}个进程怎样求和，再各拿一份`,
                              `${vectors}所有向量相加之后，每个进程只要其中一段。`],
        all_gather: n => [`${n}个进程怎样把手里的数据互相补齐`,
                          '每个进程手里有一块数据。最后，大家都要有全部的块。'],
        gather:
            () => ['一个进程怎样收齐大家的数据', '每个进程手里有一块数据。其中一个要把它们收齐。'],
        broadcast: () => ['一个进程怎样把数据告诉大家',
                          '其中一个进程手里有一长串数，称为<i>向量</i>。大家都要得到它。'],
        scatter: () => ['一个进程怎样给大家分发数据',
                        '其中一个进程手里有许多块数据，每个进程应得一块。'],
        all_to_all: n => [`${n}个进程怎样互相交换各不相同的数据`,
                          '每个进程给其他每个进程都准备了一块不同的数据。'],
    };
    const opening = call => openings[call.op.replace(/_v$/, '')](spell(call.ranks).trimStart());

    return {
        tag: 'zh',
        title,
        about: play => names[play.name]?.[1] || '',
        heading: call => opening(call)[0],
        lead(plays) {
            const {call, adds} = plays[0];
            return [
                `${spell(call.ranks).trimStart()}个进程合作完成一项任务，比如一起训练一个模型。`,
                opening(call)[1],
                adds ? '例如，(1, 2) 加 (10, 20) 得 (11, 22)。' : '',
                `这个操作叫 <code>${call.op}</code>。`,
                call.op === 'all_reduce' ? '如果全交给一个进程去加，其他进程就只能干等。' : '',
                plays[1] ? '下面是两种分工的办法，用同一个时钟计时。' : '下面是一种分工的办法。',
            ].join('');
        },
        reading(play) {
            return [
                '<b>怎么看图。</b>每一行是一个进程，左边的数字是它的编号（rank）。',
                /to_all/.test(play.call.op) ? '一块数据在第几列，就表示它要往下走几行。'
                : movesBlocks(play)         ? '每一列是一块数据。'
                                            : '每一列是向量的一段。',
                play.adds ? '格子里每一道颜色代表一个进程的数；相加之后，颜色就并排在一起。' : '',
                '箭头表示谁发给谁。',
            ].join('');
        },
        legend: {
            one: play => play.adds                     ? '1 号进程的数'
                         : /to_all/.test(play.call.op) ? '要给 1 号进程'
                                                       : '来自 1 号进程',
            some: '1 到 3 号之和',
            full: '全部加完',
            flying: '正在传送',
            old: '已经用不着',
        },
        host: n => `主机 ${n}`,
        wrong: '这些步骤有错。',

        beginning: '开始',
        start: '<b>开始。</b>按“播放”，或者按 ▶ 一轮一轮地看。',
        tell,
        relay: '刚收到的进程，再把它传给下一个。',
        rounds: (first, last) => first < last ? `第 ${first} 到 ${last} 轮：` : `第 ${first} 轮：`,
        story(play, round, over, turns) {
            const after = over ? '<b>完成。</b>'
                          : turns ? '<b>到这里，每个进程都有一段已经加完</b>，接下来只需互相传递。'
                                  : '';
            return `<b>第 ${round} 轮，共 ${play.count} 轮。</b>${tell(play, round)}${after}`;
        },
        counts: (play, round, sent, remote, time) => [
            `第 <b>${round}</b> 轮，共 ${play.count} 轮`,
            `发得最多的进程已发 <b>${sent}</b>`,
            remote && `跨主机 <b>${remote}</b>`,
            `总共需要 <b>${time}</b>`,
        ],

        question: plays => plays[1] ? '什么时候谁更快？' : '需要多长时间？',
        alone: (play, size, time, cost) =>
            `向量为 ${size} 时，${title(play)}需要 <b>${time(sum(Object.values(cost)))}</b>：` +
            `${play.count} 轮的延迟占 ${time(cost.rounds)}，` +
            `发送 ${play.messages} 条消息占 ${time(cost.messages)}，传输数据占 ${time(cost.bytes)}。`,
        verdict({winner, loser, reason, factor, even, never}, size, sent) {
            const why = {
                rounds: `它只要 ${winner.count} 轮，另一种要 ${loser.count} 轮；哪怕只传一个数，一轮也要花这么久`,
                messages:
                    `它的每个进程最多发 ${winner.messages} 条消息，另一种要 ${loser.messages} 条`,
                bytes: winner.busiest / winner.columns < loser.busiest / loser.columns
                           ? `它的每个进程最多发 ${sent(winner)}，另一种要 ${sent(loser)}`
                           : '它跨主机传的数据更少',
                path: '它的进程复制更少，或互相等待更少',
            }[reason];
            const times = nice(+factor.toFixed(1));
            const result = factor < 1.03 ? '两者<b>不相上下</b>'
                : `<b>${title(winner)}更快，另一种要花 ${times} 倍的时间</b>：${why}`;
            const turn = even ? `向量为 ${bytesText(even)} 时，两者打平。`
                              : `无论向量多长，${title(never)}都不会更快。`;
            return `向量为 ${size} 时，${result}。${turn}`;
        },
        betweenHosts: value => `（主机之间 ${value}）`,
        attempt: (small, large) => `试试：${small}、${large}`,

        play: '播放',
        pause: '暂停',
        again: '重播',
        page: {
            'back.aria-label': '退一轮',
            'back.title': '退一轮（左方向键）',
            'next.aria-label': '进一轮',
            'next.title': '进一轮（右方向键）',
            'speed.aria-label': '速度',
            'lanes.aria-label': '时间',
            'chart.aria-label': '不同向量长度所需的时间',
            'who.aria-label': '进程',
            slow: '慢',
            normal: '正常',
            fast: '快',
            waiting: '等待',
            moving: '传输',
            size: '向量大小',
            alpha: '延迟：最短的消息要多久才到',
            issue: '每条消息，收发双方一共要花的时间',
            beta: '带宽：一个进程发送数据的速度',
            remoteAlpha: '主机之间的延迟',
            remoteBeta: '主机之间的带宽（同一主机的进程共用）',
            approximate: '移动大小以外的滑块后，时间为近似值。',
            glance: '各轮一览',
            planOf: '实际执行的步骤：进程',
            planAbout: '上面的图就是照这些步骤画的，hocket 运行时执行的也是它们。' +
                           '<code>from 2</code> 是来自 2 号进程的消息。本轮的步骤已标出。',
            keys: '按键：空格播放，方向键逐轮前后移动，Home 和 End 跳到开头和结尾。',
            made: '生成命令：',
        },
    };
})();
