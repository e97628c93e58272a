/* SPDX-License-Identifier: Apache-2.0 */
#include "why/view.h"

#include "common/output.h"
#include "why/job_events.h"

#include <limits.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

#define HOST_COLUMNS 20
#define SHOWN_STARTING 4

static const char *state_name(const flight_job *job, const flight_rank *r, bool waits)
{
    static const char *const names[] = {"unknown",     "computing", "stopped",
                                        "unreachable", "dead",      "exited"};
    const bool is_copy = r->record && r->record->header.copied_unix_ns;
    if ((!r->record || is_copy) && r->state == HK_FLIGHT_DEAD && job->running) return "gone";
    if (is_copy && r->state == HK_FLIGHT_DEAD) return *names;
    if (r->record && r->record->outlives_job) return "running";
    if (!r->record || r->state != HK_FLIGHT_RUNNING) return names[r->state];
    if (flight_rank_failure(r)) return "failed";
    if (r->record->header.bootstrap_ns) return "bootstrap";
    if (r->record->header.stage_ns && !waits) return "starting";
    const hk_flight_call *last = flight_rank_last_call(r);
    if (waits) return "waiting";
    const bool pending = last && last->status == HK_FLIGHT_PENDING && !flight_rank_wait(r);
    return pending || r->record->header.waiting ? "in a call" : names[r->state];
}

view_row view_row_of(const flight_job *job, const flight_rank *r, uint64_t link)
{
    const hk_flight_comm *wait = flight_rank_wait(r);
    const hk_flight_call *call = wait ? &wait->call : flight_rank_last_call(r);
    const rank_place place = lines_place(job, r);
    view_row row = {.state = state_name(job, r, wait && wait->awaited),
                    .rates = flight_rank_rates(r),
                    .link_utilization = -1,
                    .place = place};
    if (call) flight_call_text(job, r, call, row.call);
    if (!strcmp(row.state, "computing") && flight_rank_idle_ns(r) >= CAUSE_HANG_NS &&
        *place.activity && strcmp(place.activity, "computing") != 0 && !place.holds_gil) {
        row.state = strcmp(place.activity, "sleeping") ? "blocked" : "sleeping";
        row.rates.computing = 0;
    }
    if (!wait && r->record && r->record->header.stage_ns)
        snprintf(row.call, sizeof row.call, "%s", r->record->header.stage);
    if (wait) {
        row.peer = cause_waits_for(job, r, wait);
        row.waited_s = (double)flight_waited_ns(r, wait) / 1e9;
    }
    if (!link && r->record) link = r->record->header.link_mb_per_s * 1000000ULL;
    if (link && row.rates.sent_bytes_per_s >= 0)
        row.link_utilization = (row.rates.sent_bytes_per_s - row.rates.saved_bytes_per_s) /
                               (double)link;
    return row;
}

static size_t count_hosts(const flight_job *job)
{
    size_t hosts = 0;
    for (size_t i = 0; i < job->n; i++) {
        size_t k = i;
        while (k > 0 && !flight_same_host(&job->ranks[k - 1], &job->ranks[i]))
            k--;
        hosts += k == 0 && job->ranks[i].pid;
    }
    return hosts;
}

const char *view_age(const flight_job *job, char out[24])
{
    return cause_duration(fmax((double)time(NULL) - (double)job->updated_unix_ns / 1e9, 1), out);
}

const char *view_title(const flight_job *job, char out[2 * HK_TOOL_TEXT])
{
    const hk_flight_events *events = &job->log->events;
    const time_t started = (time_t)(job->started_unix_ns / 1000000000);
    const size_t hosts = count_hosts(job);
    size_t known = 0;
    for (size_t i = 0; i < job->n; i++)
        known += job->ranks[i].pid != 0;
    char date[32] = "?", state[48] = "running";
    if (!job->has_processes)
        snprintf(state, sizeof state, "ended, last active %s ago", view_age(job, (char[24]){0}));
    char recoveries[32] = "";
    if (events->recoveries)
        snprintf(recoveries, sizeof recoveries, ", %u recover%s", events->recoveries,
                 events->recoveries > 1 ? "ies" : "y");
    struct tm local;
    if (localtime_r(&started, &local)) strftime(date, sizeof date, "%F %T", &local);
    snprintf(out, 2 * (size_t)HK_TOOL_TEXT,
             "job %s: %s, %u rank%s on %s%zu host%s, started %s, %s%s%s%s", job->name,
             job->header->program, job->size, job->size == 1 ? "" : "s",
             known < job->size ? "at least " : "", hosts, hosts == 1 ? "" : "s", date, state,
             recoveries, *job->header->name ? ", named " : "", job->header->name);
    return out;
}

/* Returns "12.3M", or "-" for a negative value. */
static const char *scaled(double value, char out[24])
{
    static const char *const prefixes[] = {"", "k", "M", "G", "T"};
    size_t i = 0;
    for (; value >= 999.5 && i + 1 < sizeof prefixes / sizeof *prefixes; i++)
        value /= 1000;
    snprintf(out, 24, "%.*f%s", value > 0 && value < 99.95, value, prefixes[i]);
    return value < 0 ? "-" : out;
}

static const char *percent(double share, char out[24])
{
    snprintf(out, 24, "%.0f%%", 100 * share);
    return share < 0 ? "-" : out;
}

enum {
    RANK,
    HOST,
    PID,
    STATE,
    PEER,
    WAITED,
    CALLS,
    BYTES,
    SENT,
    SAVED,
    LINK,
    LATENCY,
    COMPUTE,
    CPU,
    LINE, /* this and the next are printed as one */
    CALL,
    COLUMNS
};

static const struct {
    const char *title;
    int width; /* negative: aligned left */
} columns[COLUMNS] = {{"rank", 4},      {"host", -4},  {"pid", 5},     {"state", -11},
                      {"peer", 4},      {"waited", 7}, {"calls/s", 7}, {"bit/s", 5},
                      {"net bit/s", 9}, {"saved", 5},  {"link", 4},    {"latency", 7},
                      {"compute", 7},   {"cpu", 5},    {"", 0},        {"call", -4}};

typedef struct table_row {
    char cells[COLUMNS][HK_TOOL_TEXT + 48];
    const char *color;
} table_row;

/* Sets the width of each column, or 0 if the terminal has no room for it. Cells are never cut. */
static void choose_widths(const table_row *rows, size_t n, const view_table *table, int *widths)
{
    static const int by_priority[COLUMNS] = {RANK,    STATE, PEER,  WAITED, LINE,  CALL,
                                             COMPUTE, CPU,   BYTES, LINK,   SAVED, HOST,
                                             LATENCY, SENT,  CALLS, PID};
    static int widest[COLUMNS]; /* so that columns do not come and go with each refresh */
    int room = table->columns ? table->columns : INT_MAX;
    for (int i = 0; i < COLUMNS; i++) {
        const int k = by_priority[i];
        int width = abs(columns[k].width);
        bool is_used = k != SAVED || widest[k];
        for (const table_row *row = rows; row < rows + n; row++) {
            width = MAX(width, (int)strlen(row->cells[k]));
            is_used |= row > rows && *row->cells[k] != '-';
        }
        const int gap = k == LINE ? 2 : 1;
        const bool is_wanted = table->rates || k < CALLS || k == CALL; /* `why` lists lines apart */
        widths[k] = is_wanted && is_used && width + gap <= room ? width : 0;
        if (!widths[k]) continue;
        if (widest[k] < width || widest[k] + gap > room) widest[k] = width;
        room -= widest[k] + gap;
    }
}

/* `before_call` separates the line and the call from the other columns. NULL omits them. */
static void print_row(const table_row *row, const int *widths, const char *before_call, FILE *to)
{
    if (row->color) fputs(row->color, to);
    for (int k = 0; k < LINE; k++) {
        char cell[sizeof *row->cells + 1];
        snprintf(cell, sizeof cell, "%s%*s", k ? " " : "",
                 columns[k].width < 0 ? -widths[k] : widths[k], row->cells[k]);
        if (widths[k]) output_text(to, cell, HKI_TERMINAL);
    }
    const char *line = before_call && widths[LINE] ? row->cells[LINE] : "",
               *call = before_call && widths[CALL] ? row->cells[CALL] : "";
    if (*line || *call) fputs(before_call, to);
    output_line(to, "%s%s%s", line, *line && *call ? "; " : "", call);
    if (row->color) fputs("\033[m", to);
}

static void fill_row(table_row *out, const flight_rank *r, const view_row *row, bool is_straggler)
{
    char text[COLUMNS][24];
    snprintf(text[RANK], sizeof *text, "%s%u", is_straggler ? "*" : "", r->rank);
    snprintf(text[HOST], sizeof *text, "%.*s", HOST_COLUMNS, r->host);
    snprintf(text[PID], sizeof *text, "%d", r->pid);
    if (row->peer) snprintf(text[PEER], sizeof *text, "%u", row->peer->rank);
    const flight_rates *rates = &row->rates;
    const char *const cells[CALL] = {
        text[RANK],
        text[HOST],
        text[PID],
        row->state,
        row->peer ? text[PEER] : "-",
        row->waited_s > 0 ? cause_duration(row->waited_s, text[WAITED]) : "-",
        scaled(rates->calls_per_s, text[CALLS]),
        scaled(8 * rates->bytes_per_s, text[BYTES]),
        scaled(8 * rates->sent_bytes_per_s, text[SENT]),
        rates->saved_bytes_per_s > 0
            ? percent(fmin(1, rates->saved_bytes_per_s / rates->sent_bytes_per_s), text[SAVED])
            : "-",
        percent(row->link_utilization, text[LINK]),
        rates->latency_s < 0 ? "-" : cause_duration(rates->latency_s, text[LATENCY]),
        percent(rates->computing, text[COMPUTE]),
        percent(rates->cpus, text[CPU]),
        row->place.line};
    for (int k = 0; k < CALL; k++)
        snprintf(out->cells[k], sizeof *out->cells, "%s", cells[k]);
    char ago[48] = "";
    const double idle_s = (double)flight_rank_idle_ns(r) / 1e9;
    if (idle_s >= 1)
        snprintf(ago, sizeof ago, "%s%s ago: ", flight_rank_idle_bound(r),
                 cause_duration(idle_s, (char[24]){0}));
    snprintf(out->cells[CALL], sizeof *out->cells, "%s%s", ago, *row->call ? row->call : "-");
}

/* Returns the rank that slows down a job which still makes progress, or NULL. */
static const flight_rank *find_straggler(const cause *c)
{
    const bool is_slowed = c->kind == CAUSE_NETWORK && c->network.fault < HK_PATH_MTU;
    return c->kind == CAUSE_NONE || is_slowed ? flight_job_straggler(c->job, &(double){0}) : NULL;
}

/* Returns the order in which ranks get the available rows. */
static int urgency(const cause *c, size_t i)
{
    return c->is_culprit[i] ? 0 : flight_rank_wait(&c->job->ranks[i]) ? 1 : 2;
}

void view_ranks(const cause *c, const view_table *table, FILE *to)
{
    const flight_job *job = c->job;
    const size_t shown = job->n <= table->rows ? job->n : table->rows - (table->rows > 1);
    bool *selected = tool_alloc(job->n);
    const flight_rank *straggler = table->rates ? find_straggler(c) : NULL;
    size_t n = 0;
    for (int level = 0; level < 3; level++)
        for (size_t i = 0; i < job->n && n < shown; i++)
            if ((&job->ranks[i] == straggler ? 0 : urgency(c, i)) == level) n += selected[i] = true;
    table_row *rows = tool_alloc((n + 1) * sizeof *rows), *next = rows + 1;
    for (int k = 0; k < COLUMNS; k++)
        snprintf(rows->cells[k], sizeof *rows->cells, "%s", columns[k].title);
    for (size_t i = 0; i < job->n; i++) {
        if (!selected[i]) continue;
        view_row row = view_row_of(job, &job->ranks[i], table->link);
        /* The line in a trainer would take the room of most columns. */
        const char *own = table->columns ? strstr(row.place.line, ", from ") : NULL;
        if (own) row.place.line = own + strlen(", from ");
        const bool is_straggler = &job->ranks[i] == straggler;
        const bool colored = table->color && (is_straggler || c->is_culprit[i]);
        if (colored) next->color = is_straggler ? "\033[33m" : "\033[31m"; /* yellow, red */
        fill_row(next++, &job->ranks[i], &row, is_straggler);
    }
    int widths[COLUMNS];
    choose_widths(rows, n + 1, table, widths);
    if (!widths[CALL]) snprintf(rows->cells[LINE], sizeof *rows->cells, "line");
    const bool is_split = table->rates && !table->columns; /* all columns need two lines */
    print_row(rows, widths, is_split ? NULL : "  ", to);
    for (const table_row *row = rows + 1; row < next; row++)
        print_row(row, widths, is_split ? "\n     " : "  ", to);
    if (shown < job->n) fprintf(to, "and %zu more ranks\n", job->n - shown);
    if (straggler) fprintf(to, "* straggler: the others wait for rank %u\n", straggler->rank);
    free(rows);
    free(selected);
}

static const char *status_text(const hk_flight_call *call)
{
    if (call->status == HK_FLIGHT_PENDING) return "pending";
    return call->status == HK_OK ? "done" : hk_status_name((hk_status)call->status);
}

static uint32_t first_shown(const flight_rank *r, size_t calls)
{
    return r->record->ncalls > calls ? r->record->ncalls - (uint32_t)calls : 0;
}

void view_calls(const flight_job *job, const flight_rank *r, size_t calls, FILE *to)
{
    if (!r->record || !r->record->ncalls || !calls) return;
    for (uint32_t i = first_shown(r, calls), shown = 0; i < r->record->ncalls; i++) {
        const hk_flight_call *call = &r->record->calls[i];
        if (flight_is_internal(r, call)) continue;
        if (!shown++) fprintf(to, "\nLast calls of rank %u:\n", r->rank);
        const hk_flight_site *site = hki_flight_call_site(r->record, call);
        char text[HK_TOOL_TEXT], took[24] = "";
        if (call->begin_ns && call->end_ns >= call->begin_ns)
            cause_duration((double)(call->end_ns - call->begin_ns) / 1e9, took);
        output_line(to, "  %-12s %7s  %s%s%s", status_text(call), took,
                    flight_call_text(job, r, call, text), site && *site->line ? " at " : "",
                    site ? site->line : "");
    }
}

/* Appends a fact, unless the sentence has it. */
static void say_new(char *text, const cause *c, const char *label, const char *fact)
{
    if (*fact && !strstr(c->sentence, fact))
        cause_say(text, "%s%s %s", *text ? "; " : "", label, fact);
}

void view_startup(const cause *c, size_t rows, FILE *to)
{
    size_t shown = 0;
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n && shown < rows; r++) {
        if (!r->record) continue;
        const hk_flight_bootstrap *b = &r->record->history.bootstrap;
        char facts[CAUSE_TEXT] = "";
        say_new(facts, c, "listens on", b->listens);
        say_new(facts, c, "dials", b->dials);
        say_new(facts, c, "last error:", b->error);
        if (*facts && !shown++) fputs("\nStart-up:\n", to);
        if (*facts) output_line(to, "  rank %u: %s", r->rank, facts);
    }
}

/* Returns whether the sentence says what the first error does. */
static bool explains_error(const cause *c)
{
    if (c->interrupt_ns) /* ranks end on the signal one after another */
        return c->failure->status == HK_PEER_LEFT || c->failure->status == HK_PEER_LOST;
    if (c->finding == FOUND_UNKNOWN_DIFFERENCE) return false;
    if (c->kind == CAUSE_DIFFERENT_CALL || c->kind == CAUSE_MISSING_CALL) return true;
    const flight_rank *r = flight_job_find(c->job, c->failure->culprit.token);
    return r && c->is_culprit[r - c->job->ranks] &&
           (c->kind == CAUSE_DIED || c->kind == CAUSE_STOPPED || c->kind == CAUSE_LATE);
}

static void print_error(const cause *c, FILE *to)
{
    const hk_flight_failure *f = c->failure;
    fputc('\n', to);
    if (f->comm == (uint32_t)(c->job->header->job >> 32) || flight_group_name(c->job, f->comm))
        output_line(to, "First error%s: %s", c->interrupt_ns ? ", after the signal" : "", f->text);
    else
        output_line(to, "First error, with the ranks of communicator %08x: %s", f->comm, f->text);
}

void view_details(const cause *c, view_detail detail, bool has_title, size_t rows, FILE *to)
{
    const bool all = detail != VIEW_BRIEF, is_page = detail == VIEW_PAGE;
    if (*c->advice && !(is_page && c->finding == FOUND_NOTHING)) output_line(to, "%s", c->advice);
    if (detail == VIEW_VERBOSE ? *c->partial != 0 : c->is_partial)
        output_line(to, "This answer is partial: %s.", c->partial);
    if (is_page && c->failure) output_line(to, "First error: %s", c->failure->text);
    if (!is_page) view_startup(c, all ? SIZE_MAX : SHOWN_STARTING, to);
    if (!is_page || c->kind != CAUSE_NONE) lines_print(c, all, to);
    if (!is_page && c->failure && (all || !explains_error(c))) print_error(c, to);
    lines_print_stacks(c, all, to);
    job_events_print(c, all ? 1 : 2, to);
    fputc('\n', to);
    if (has_title) output_line(to, "%s", view_title(c->job, (char[2 * HK_TOOL_TEXT]){0}));
    if (is_page && *c->job->log->sites) output_line(to, "Sites: %s", c->job->log->sites);
    if (!c->job->is_finished) view_ranks(c, &(view_table){.rows = rows}, to);
}

static const char *or_null(const char *text) { return text && *text ? text : NULL; }

static void json_number(json_writer *json, const char *key, double value)
{
    json_write(json, value < 0 ? "%s:null" : "%s:%.10g", key, value);
}

static void json_links(const hk_flight *f, json_writer *json)
{
    size_t n = 0;
    for (size_t i = 0; f && i < HK_FLIGHT_OWN_PATHS; i++) {
        const hk_flight_path *p = &f->history.paths[i];
        if (!p->rtt_us) continue;
        if (!n++) json_write(json, "links:[");
        json_write(json, "{host:%s round_trip_seconds:%.10g retransmissions:%u", p->to.host,
                   p->rtt_us / 1e6, p->retransmissions);
        json_write(json, "delivered_bytes_per_second:%.10g unacknowledged_bytes:%u}",
                   (double)p->delivery_rate, p->unacknowledged_bytes);
    }
    if (n) json_write(json, "]");
}

const char *const view_fault_names[HK_PATH_FAULTS] = {"", "slow", "lossy", "mtu", "silent"};

static void json_network(const hk_path_verdict *v, json_writer *json)
{
    json_write(json, "network:{fault:%s hosts:[", view_fault_names[v->fault]);
    for (size_t i = 0; i < 2 && v->ends[i].machine; i++)
        json_write(json, "%s", v->ends[i].host);
    for (size_t i = 0; i < v->sites; i++)
        json_write(json, i ? "%s" : "] sites:[%s", hk_path_site_name(&v->ends[i]));
    json_write(json, "]}");
}

static void json_rank(const cause *c, size_t index, uint64_t link, size_t calls, json_writer *json)
{
    const flight_job *job = c->job;
    const flight_rank *r = &job->ranks[index];
    const view_row row = view_row_of(job, r, link);
    json_write(json, "\n{rank:%u pid:%d host:%s state:%s call:%s", r->rank, r->pid,
               or_null(r->host), row.state, or_null(row.call));
    json_write(json, "line:%s activity:%s stack:%s", or_null(row.place.line),
               or_null(row.place.activity),
               row.place.is_past ? NULL : or_null(row.place.stack->frames));
    json_number(json, "waits_for", row.peer ? (double)row.peer->rank : -1);
    json_number(json, "waited_seconds", row.waited_s);
    json_number(json, "idle_seconds", r->record ? (double)flight_rank_idle_ns(r) / 1e9 : -1);
    json_number(json, "calls_per_second", row.rates.calls_per_s);
    json_number(json, "bytes_per_second", row.rates.bytes_per_s);
    json_number(json, "network_bytes_per_second", row.rates.sent_bytes_per_s);
    if (r->record && r->record->header.saved_bytes)
        json_number(json, "saved_bytes_per_second", row.rates.saved_bytes_per_s);
    json_number(json, "link_utilization", row.link_utilization);
    json_number(json, "latency_seconds", row.rates.latency_s);
    json_number(json, "computing", row.rates.computing);
    if (row.rates.cpus >= 0) json_number(json, "cpus", row.rates.cpus);
    json_links(r->record, json);
    const hk_flight_bootstrap *b = r->record ? &r->record->history.bootstrap : NULL;
    if (b && *b->listens) json_write(json, "listens:%s", b->listens);
    if (b && *b->dials) json_write(json, "dials:%s", b->dials);
    if (b && *b->error) json_write(json, "bootstrap_error:%s", b->error);
    json_write(json, calls ? "record:%s calls:[" : "record:%s", or_null(r->path));
    r = &c->latest->ranks[index];
    for (uint32_t i = r->record ? first_shown(r, calls) : 0; r->record && i < r->record->ncalls;
         i++) {
        const hk_flight_call *call = &r->record->calls[i];
        char text[HK_TOOL_TEXT];
        hki_flight_call_text(&call->signature, call->seq, NULL, text);
        const hk_flight_site *site = hki_flight_call_site(r->record, call);
        json_write(json, "{communicator:\"%08x\" call:%s", call->comm, or_null(text));
        if (site) json_write(json, "line:%s", or_null(site->line));
        json_write(json, "status:%s}", status_text(call));
    }
    json_write(json, calls ? "]}" : "}");
}

void view_json(const cause *c, uint64_t link, size_t calls, FILE *to)
{
    const flight_job *job = c->job;
    json_writer *json = &(json_writer){.to = to};
    json_write(json, job->has_processes ? "{job:%s running:true" : "{job:%s running:false",
               job->name);
    json_write(json, "size:%u name:%s program:%s state:%s", job->size, or_null(job->header->name),
               or_null(job->header->program), job_state_names[job_state_of(c)]);
    json_write(json, "recoveries:%u cause:%s culprits:[", job->log->events.recoveries,
               or_null(cause_name(c->kind)));
    for (size_t i = 0; i < job->n; i++)
        if (c->is_culprit[i]) json_write(json, "%u", job->ranks[i].rank);
    const flight_rank *straggler = find_straggler(c);
    json_write(json, "]");
    if (straggler) json_write(json, "straggler:%u", straggler->rank);
    json_write(json, c->no_quorum ? "no_quorum:true" : "no_quorum:false");
    if (c->network.fault) json_network(&c->network, json);
    json_write(json, "summary:%s advice:%s partial:%s error:%s", or_null(c->sentence),
               or_null(c->advice), or_null(c->partial),
               c->failure ? or_null(c->failure->text) : NULL);
    job_events_json(c, json);
    json_write(json, "ranks:[");
    for (size_t i = 0; i < job->n; i++)
        json_rank(c, i, link, calls, json);
    json_write(json, "]}");
}
