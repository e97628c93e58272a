/* SPDX-License-Identifier: Apache-2.0
 *
 * Data-parallel training in plain C: a small network learns to read handwritten digits.
 *
 *     hocket run -n 4 -- train_digits --need-accuracy 95
 *
 * Every rank has the whole network and takes its part of each batch. hk_all_reduce adds up the
 * gradients, so that all ranks take the same step. The losses do not depend on the number of ranks,
 * except for the order in which floats are added.
 *
 * With --overlap, the gradients of a layer travel while backward computes the layers before it.
 * Gradient buckets (train.h) do this, and the progress thread of hocket moves the data. The losses
 * are the same. */
#define PROGRAM "train_digits"
#include "mlp.h"

#include <hocket/hocket.h>
#include <hocket/train.h>

#include <errno.h>
#include <getopt.h>
#include <unistd.h>

enum { PIXELS = 64, LAYERS_MAX = 3, BATCH_MAX = 4096, ROWS_MAX = 1 << 24 };

typedef struct data {
    int rows, train;
    float *x;
    int *label;
} data; /* the last rows - train are held out */

typedef struct net {
    int layers, width[LAYERS_MAX + 1]; /* 64-64-10, or 64-1024-1024-10 */
    size_t params;                     /* of all layers: weights [in][out], then biases */
    float *param, *speed,
        *grad[LAYERS_MAX]; /* the gradients of all layers: in `whole`, or in the buckets */
    float *whole;
    hk_buckets *buckets; /* --overlap */
    float *act[LAYERS_MAX + 1],
        *delta[LAYERS_MAX + 1]; /* of one slice: [row][unit]; act[0] is the input */
} net;

typedef struct settings {
    int wide, epochs, batch, overlap, micro; /* micro: micro-batches of a step */
    float rate, momentum;
    double need;
    const char *data, *losses;
} settings;

static _Noreturn void fail(const hk_comm *comm, const char *what)
{
    fprintf(stderr, "train_digits: %s: %s\n", what, hk_last_error(comm));
    exit(3);
}

static _Noreturn void fail_buckets(const char *what)
{
    fprintf(stderr, "train_digits: %s: %s\n", what, hk_buckets_last_error());
    exit(3);
}

/* The same on all ranks, since it depends on the seed only. */
static void shuffle(int *order, int n, uint64_t *seed)
{
    for (int i = n - 1; i > 0; i--) {
        const int k = (int)(next_random(seed) % (uint64_t)(i + 1)), t = order[i];
        order[i] = order[k];
        order[k] = t;
    }
}

/* ---- Data */

static void allocate_rows(data *d, size_t rows)
{
    d->x = take(sizeof(float) * (rows + 1) * PIXELS);
    d->label = take(sizeof(int) * (rows + 1));
}

/* Copies a plain or gzip file to `out`, with LF line ends and without a BOM. Of UTF-16 it keeps the
 * ASCII characters. Returns the reason for a failure, or NULL. */
static const char *copy_text(const char *path, FILE *out)
{
    if (access(path, R_OK)) return strerror(errno);
    setenv("DIGITS", path, 1); /* no quoting to get wrong */
    FILE *f = popen("exec gzip -dcf < \"$DIGITS\"", "r");
    if (!f) return strerror(errno);
    int c = getc(f);
    const int utf16 = c >= 0xfe;
    for (int i = 0; i < 3 && c >= 0xbb; i++)
        c = getc(f);
    for (int previous = 0; c != EOF; c = getc(f)) {
        if (!c && utf16) continue;
        if (c != '\n' || previous != '\r') putc(c == '\r' ? '\n' : c ? c : '?', out);
        previous = c;
    }
    return pclose(f) ? "it is damaged, or gzip is not installed" : NULL;
}

typedef struct csv_row {
    int columns, numbers;     /* columns: up to the last one that is not empty */
    int label_column;         /* of a header that names it, from 1; else 0 */
    double value[PIXELS + 1]; /* NAN: not a number */
} csv_row;

static csv_row split_row(char *line)
{
    static const char padding[] = " \t\"'\xc2\xa0";
    const char *separator = strchr(line, ';') ? ";" : strchr(line, ',') ? "," : "\t|";
    const int by_spaces = !strpbrk(line, separator);
    csv_row row = {0};
    int column = 0;
    for (char *cell, *end; (cell = strsep(&line, by_spaces ? " " : separator));) {
        cell += strspn(cell, padding);
        if (by_spaces && !*cell) continue;
        if ((end = strchr(cell, ','))) *end = '.'; /* a decimal comma */
        const double value = strtod(cell, &end);
        const int is_number = end != cell && !end[strspn(end, padding)];
        if (column <= PIXELS) row.value[column] = is_number ? value : (double)NAN;
        column++;
        if (*cell) row.columns = column;
        if (!strncasecmp(cell, "label", 5) || !strncasecmp(cell, "target", 6))
            row.label_column = column;
        row.numbers += is_number;
    }
    return row;
}

/* Recognizes a title, column names, and the column numbers that pandas writes without names. */
static int is_header(const csv_row *row)
{
    int numbered = 0;
    for (int i = 0; i < PIXELS; i++)
        numbered += row->value[i] == i;
    return numbered == PIXELS || 2 * row->numbers <= row->columns;
}

/* Appends the digit of one line, if it has one. Returns what is wrong with the line, or NULL. */
static const char *add_line(data *d, char *line, long number)
{
    static char reason[128];
    const csv_row row = split_row(line);
    if (!row.columns || (*line == '#' && row.numbers < PIXELS)) return NULL; /* not "#N/A,..." */
    if (!d->rows && number <= 10 && is_header(&row)) {
        if (row.columns > PIXELS && row.label_column && row.label_column != row.columns)
            return "the header puts the label before a pixel: move it to the last column";
        fprintf(stderr, "train_digits: line %ld is skipped as a header\n", number);
        return NULL;
    }
    if (row.columns != PIXELS + 1) {
        snprintf(reason, sizeof reason, "line %ld has %d columns, not 64 pixels and a label",
                 number, row.columns);
        return reason;
    }
    for (int i = 0; i <= PIXELS; i++) {
        const int most = i < PIXELS ? 16 : CLASSES - 1;
        const double v = row.value[i];
        if (v >= 0 && v <= most && v == floor(v)) continue;
        snprintf(reason, sizeof reason, "line %ld, column %d is not a whole number from 0 to %d",
                 number, i + 1, most);
        return reason;
    }
    if (d->rows == ROWS_MAX) return "more than 16777216 rows";
    for (int i = 0; i < PIXELS; i++)
        d->x[d->rows * PIXELS + i] = (float)row.value[i] / 16;
    d->label[d->rows++] = (int)row.value[PIXELS];
    return NULL;
}

/* The reason it cannot be read, or NULL. */
static const char *read_file(const char *path, data *d)
{
    char *text = NULL;
    size_t bytes = 0;
    long number = 0;
    FILE *out = open_memstream(&text, &bytes);
    if (!out) return strerror(errno);
    const char *reason = copy_text(path, out);
    if (ferror(out) | fclose(out)) reason = "out of memory";
    allocate_rows(d, bytes / (2 * PIXELS)); /* a pixel takes a digit and a separator */
    for (char *rest = text; rest && !reason;)
        reason = add_line(d, strsep(&rest, "\n"), ++number);
    free(text);
    return reason ? reason : d->rows < 100 ? "too few rows: 100 are needed" : NULL;
}

/* Beside the sources if not said otherwise: from the repository root, or from build/bin. */
static void find_file(char *path, size_t room)
{
    char self[3000];
    snprintf(path, room, "examples/data/digits.csv.gz");
    const ssize_t n = readlink("/proc/self/exe", self, sizeof self - 1);
    if (!access(path, R_OK) || n <= 0) return;
    self[n] = 0;
    *strrchr(self, '/') = 0;
    snprintf(path, room, "%s/../../examples/data/digits.csv.gz", self);
}

/* Rows in an order drawn once: in the file's order the last fifth is unlike the rest (nets that
 * read 97 % of a drawn fifth read 92 % of that one). */
static void mix_rows(data *d)
{
    const size_t rows = (size_t)d->rows;
    float *x = take(sizeof(float) * rows * PIXELS);
    int *label = take(sizeof(int) * rows), *from = take(sizeof(int) * rows);
    uint64_t seed = 1;
    for (int i = 0; i < d->rows; i++)
        from[i] = i;
    shuffle(from, d->rows, &seed);
    for (int i = 0; i < d->rows; i++) {
        memcpy(x + i * PIXELS, d->x + from[i] * PIXELS, sizeof(float) * PIXELS);
        label[i] = d->label[from[i]];
    }
    free(d->x);
    free(d->label);
    free(from);
    d->x = x;
    d->label = label;
}

/* Rank 0 reads and tells the others: one message if the file is bad, and all ranks leave together.
 */
static int load(hk_comm *comm, const char *given, data *d)
{
    char path[4096];
    *d = (data){0};
    if (hk_comm_rank(comm) == 0) {
        if (given)
            snprintf(path, sizeof path, "%s", given);
        else
            find_file(path, sizeof path);
        const char *reason = read_file(path, d);
        if (!reason)
            mix_rows(d);
        else {
            fprintf(stderr, "train_digits: cannot read '%s': %s. --data names another file\n", path,
                    reason);
            d->rows = 0;
        }
    }
    if (hk_broadcast(&d->rows, &d->rows, 1, HK_I32, 0, comm, NULL, NULL))
        fail(comm, "sharing the data");
    if (!d->x) allocate_rows(d, (size_t)d->rows);
    if (hk_broadcast(d->x, d->x, (size_t)d->rows * PIXELS, HK_F32, 0, comm, NULL, NULL) ||
        hk_broadcast(d->label, d->label, (size_t)d->rows, HK_I32, 0, comm, NULL, NULL))
        fail(comm, "sharing the data");
    d->train = d->rows - d->rows / 5;
    return d->rows > 0;
}

/* ---- The network */

static float *weights(const net *w, float *base, int layer)
{
    for (int l = 0; l < layer; l++)
        base += (size_t)(w->width[l] + 1) * (size_t)w->width[l + 1];
    return base;
}

static size_t params_of(const net *w, int layer)
{
    return (size_t)(w->width[layer] + 1) * (size_t)w->width[layer + 1];
}

/* One vector of all gradients, or buckets with a parameter for each layer. */
static void make_gradients(net *w, hk_comm *comm, int overlap)
{
    static const char *const names[] = {"layer 1", "layer 2", "layer 3"};
    hk_param params[LAYERS_MAX];
    hk_buckets_config config = HK_BUCKETS_INIT;
    config.op = HK_SUM; /* each rank's part is already divided by the whole batch */
    void *whole = NULL;
    for (int l = 0; l < w->layers; l++)
        params[l] = (hk_param){params_of(w, l), HK_F32, names[l]};
    w->buckets = NULL;
    if (overlap && hk_buckets_create(comm, params, (size_t)w->layers, &config, &w->buckets))
        fail_buckets("making buckets");
    if (!overlap && hk_mem_alloc(comm, w->params * sizeof(float), &whole))
        fail(comm, "hk_mem_alloc");
    w->whole = whole;
    for (int l = 0; l < w->layers; l++)
        w->grad[l] = overlap ? hk_buckets_gradient(w->buckets, (size_t)l) : weights(w, w->whole, l);
}

static void make_net(net *w, hk_comm *comm, int wide, int rows, int overlap)
{
    static const int small[] = {PIXELS, 64, CLASSES}, large[] = {PIXELS, 1024, 1024, CLASSES};
    uint64_t seed = 7;
    w->layers = wide ? 3 : 2;
    memcpy(w->width, wide ? large : small, (size_t)(w->layers + 1) * sizeof(int));
    w->params = (size_t)(weights(w, NULL, w->layers) - (float *)NULL);
    w->param = take(w->params * sizeof(float));
    w->speed = take(w->params * sizeof(float));
    make_gradients(w, comm, overlap);
    for (int l = 0; l <= w->layers; l++) {
        w->act[l] = take(sizeof(float) * (size_t)rows * (size_t)w->width[l]);
        w->delta[l] = take(sizeof(float) * (size_t)rows * (size_t)w->width[l]);
    }
    for (int l = 0; l < w->layers; l++) { /* uniform, variance 1 / inputs */
        const float scale = sqrtf(3.0f / (float)w->width[l]);
        float *p = weights(w, w->param, l);
        for (int i = 0; i < w->width[l] * w->width[l + 1]; i++)
            p[i] = scale * ((float)next_random(&seed) / 1073741824.0f - 1);
    }
}

static void forward(net *w, int rows)
{
    for (int l = 0; l < w->layers; l++) {
        const int in = w->width[l], out = w->width[l + 1];
        const float *p = weights(w, w->param, l), *bias = p + (size_t)in * (size_t)out;
        float *y = w->act[l + 1];
        for (int i = 0; i < rows; i++)
            memcpy(y + (size_t)i * (size_t)out, bias, sizeof(float) * (size_t)out);
        multiply(y, w->act[l], p, rows, in, out);
        if (l + 1 == w->layers) continue;
        for (int i = 0; i < rows * out; i++)
            y[i] = tanhf(y[i]);
    }
}

/* Adds to the gradients. *in_comm: seconds in hocket. */
static void backward(net *w, int rows, float *scratch, double *in_comm)
{
    for (int l = w->layers - 1; l >= 0; l--) {
        const int in = w->width[l], out = w->width[l + 1];
        float *g = w->grad[l], *bias = g + (size_t)in * (size_t)out, *d = w->delta[l + 1];
        transpose(scratch, w->act[l], rows, in);
        multiply(g, scratch, d, in, rows, out);
        for (int i = 0; i < rows; i++)
            for (int j = 0; j < out; j++)
                bias[j] += d[i * out + j];
        const double begin = now();
        if (w->buckets && hk_buckets_ready(w->buckets, (size_t)l))
            fail_buckets("adding up gradients");
        *in_comm += now() - begin;
        if (l == 0) break;
        transpose(scratch, weights(w, w->param, l), in, out);
        memset(w->delta[l], 0, sizeof(float) * (size_t)rows * (size_t)in);
        multiply(w->delta[l], d, scratch, rows, out, in);
        for (int i = 0; i < rows * in; i++)
            w->delta[l][i] *= 1 - w->act[l][i] * w->act[l][i];
    }
}

static void descend(net *w, float rate, float momentum)
{
    for (int l = 0; l < w->layers; l++) {
        float *param = weights(w, w->param, l), *speed = weights(w, w->speed, l);
        for (size_t i = 0; i < params_of(w, l); i++) {
            speed[i] = momentum * speed[i] - rate * w->grad[l][i];
            param[i] += speed[i];
        }
    }
}

/* ---- Training */

typedef struct slice {
    int first, rows;
} slice;

static slice slice_of(int batch, int rank, int ranks)
{
    const int first = batch * rank / ranks;
    return (slice){first, batch * (rank + 1) / ranks - first};
}

static void gather_rows(net *w, const data *d, const int *order, slice s, int *label)
{
    for (int i = 0; i < s.rows; i++) {
        memcpy(w->act[0] + i * PIXELS, d->x + order[s.first + i] * PIXELS, sizeof(float) * PIXELS);
        label[i] = d->label[order[s.first + i]];
    }
}

/* Zeroes the gradients and, of buckets, those of all but the last micro-batch are not sent. */
static void begin_micro(net *w, int micro, int micros)
{
    for (int l = 0; micro == 0 && l < w->layers; l++)
        memset(w->grad[l], 0, params_of(w, l) * sizeof(float));
    if (w->buckets && micros > 1 && hk_buckets_no_sync(w->buckets, micro + 1 < micros))
        fail_buckets("accumulating");
}

static void end_micro(net *w, hk_comm *comm, int micro, int micros)
{
    if (w->buckets && hk_buckets_finish(w->buckets)) fail_buckets("adding up gradients");
    if (!w->buckets && micro + 1 == micros &&
        hk_all_reduce(w->whole, w->whole, w->params, HK_F32, HK_SUM, comm, NULL, NULL))
        fail(comm, "adding up gradients");
}

/* One pass over the training rows. Returns this rank's loss; *in_comm: seconds in hocket. */
static double epoch(net *w, const data *d, hk_comm *comm, const settings *s, const int *order,
                    float *scratch, double *in_comm)
{
    double loss = 0;
    int label[BATCH_MAX], right = 0;
    for (int at = 0; at < d->train; at += s->batch) {
        const int batch = d->train - at < s->batch ? d->train - at : s->batch;
        const slice all = slice_of(batch, hk_comm_rank(comm), hk_comm_ranks(comm));
        for (int m = 0; m < s->micro; m++) {
            slice mine = slice_of(all.rows, m, s->micro);
            mine.first += all.first;
            begin_micro(w, m, s->micro);
            hk_span_begin(
                comm,
                "forward and backward"); /* seen by `hocket trace`; otherwise next to nothing */
            gather_rows(w, d, order + at, mine, label);
            forward(w, mine.rows);
            loss += loss_of(w->act[w->layers], w->delta[w->layers], label, mine.rows, batch,
                            &right);
            backward(w, mine.rows, scratch, in_comm);
            hk_span_end(comm);
            const double begin = now();
            end_micro(w, comm, m, s->micro);
            *in_comm += now() - begin;
        }
        descend(w, s->rate, s->momentum);
    }
    return loss;
}

/* This rank's share of the held-out rows that are read right. */
static int held_out_right(net *w, const data *d, hk_comm *comm, int rows_max)
{
    const slice mine = slice_of(d->rows - d->train, hk_comm_rank(comm), hk_comm_ranks(comm));
    int right = 0;
    for (int at = 0; at < mine.rows; at += rows_max) {
        const int first = d->train + mine.first + at,
                  n = mine.rows - at < rows_max ? mine.rows - at : rows_max;
        memcpy(w->act[0], d->x + first * PIXELS, sizeof(float) * (size_t)n * PIXELS);
        forward(w, n);
        loss_of(w->act[w->layers], w->delta[w->layers], d->label + first, n, 1, &right);
    }
    return right;
}

/* Returns the held-out accuracy in percent, or NaN if the last loss is not finite. */
static double train(net *w, const data *d, hk_comm *comm, const settings *s, FILE *losses)
{
    const size_t widest = s->wide ? 1024 : 64;
    float *scratch = take(sizeof(float) * widest *
                          (widest > (size_t)s->batch ? widest : (size_t)s->batch));
    int *order = take(sizeof(int) * (size_t)d->train);
    uint64_t seed = 2;
    double accuracy = 0;
    for (int i = 0; i < d->train; i++)
        order[i] = i;
    for (int e = 0; e < s->epochs; e++) {
        double in_comm = 0, sums[2];
        shuffle(order, d->train, &seed);
        const double begin = now();
        sums[0] = epoch(w, d, comm, s, order, scratch, &in_comm);
        const double took = now() - begin;
        sums[1] = held_out_right(w, d, comm, s->batch);
        if (hk_all_reduce(sums, sums, 2, HK_F64, HK_SUM, comm, NULL, NULL))
            fail(comm, "adding up losses");
        accuracy = isfinite(sums[0]) ? 100 * sums[1] / (d->rows - d->train) : NAN;
        if (hk_comm_rank(comm)) continue;
        printf("epoch %2d  loss %.6f  held-out accuracy %5.2f %%  ", e + 1, sums[0] / d->train,
               accuracy);
        printf("%8.0f samples/s  %4.1f %% of the time in communication\n", d->train / took,
               100 * in_comm / took);
        fflush(stdout);
        if (losses) fprintf(losses, "%.17g\n", sums[0] / d->train);
    }
    free(order);
    free(scratch);
    return accuracy;
}

static void free_all(net *w, hk_comm *comm, data *d)
{
    if (hk_buckets_free(w->buckets)) fail_buckets("freeing buckets");
    if (hk_mem_free(comm, w->whole)) fail(comm, "hk_mem_free");
    for (int l = 0; l <= w->layers; l++) {
        free(w->act[l]);
        free(w->delta[l]);
    }
    free(w->param);
    free(w->speed);
    free(d->x);
    free(d->label);
}

/* ---- Command line */

static const char usage[] =
    "usage: train_digits [--wide] [--epochs N] [--batch N] [--rate X] [--overlap] [--accumulate "
    "K]\n"
    "                    [--data FILE] [--losses FILE] [--need-accuracy PERCENT]\n"
    "  --wide            64-1024-1024-10 instead of 64-64-10\n"
    "  --epochs N        passes over the training data (20; wide 3)\n"
    "  --batch N         rows of a step, over all ranks (64)\n"
    "  --rate X          learning rate (0.1; wide 0.02)\n"
    "  --overlap         gradients in buckets, sent while earlier layers are at work\n"
    "  --accumulate K    each step in K micro-batches, with the same result (1)\n"
    "  --data FILE       CSV, plain or gzip: rows of 64 pixels (0-16) and a label (0-9)\n"
    "  --losses FILE     rank 0 writes the loss of each epoch, one a line\n"
    "  --need-accuracy P exit code 1 if the held-out accuracy ends below P percent\n"
    "exit codes: 0, 1 accuracy not met, 2 arguments or files, 3 communicator\n"
    "example: hocket run -n 4 -- train_digits --need-accuracy 95\n";

static int parse(int argc, char **argv, settings *s)
{
    static const struct option options[] = {
        {"wide", no_argument, NULL, 'w'},
        {"epochs", required_argument, NULL, 'e'},
        {"batch", required_argument, NULL, 'b'},
        {"rate", required_argument, NULL, 'r'},
        {"data", required_argument, NULL, 'd'},
        {"losses", required_argument, NULL, 'l'},
        {"overlap", no_argument, NULL, 'o'},
        {"accumulate", required_argument, NULL, 'a'},
        {"need-accuracy", required_argument, NULL, 'n'},
        {"help", no_argument, NULL, 'h'},
        {0},
    };
    for (int o; (o = getopt_long(argc, argv, "", options, NULL)) >= 0;) {
        switch (o) {
        case 'w':
            s->wide = 1;
            break;
        case 'e':
            s->epochs = atoi(optarg);
            break;
        case 'b':
            s->batch = atoi(optarg);
            break;
        case 'r':
            s->rate = strtof(optarg, NULL);
            break;
        case 'o':
            s->overlap = 1;
            break;
        case 'a':
            s->micro = atoi(optarg);
            break;
        case 'd':
            s->data = optarg;
            break;
        case 'l':
            s->losses = optarg;
            break;
        case 'n':
            s->need = atof(optarg);
            break;
        case 'h':
            fputs(usage, stdout);
            exit(0);
            return 0;
        default:
            return 0;
        }
    }
    if (!s->epochs) s->epochs = s->wide ? 3 : 20;
    if (s->rate <= 0) s->rate = s->wide ? 0.02f : 0.1f;
    return optind == argc && s->epochs > 0 && s->batch > 0 && s->batch <= BATCH_MAX && s->micro > 0;
}

int main(int argc, char **argv)
{
    settings s = {.batch = 64, .micro = 1, .momentum = 0.9f};
    hk_comm *comm;
    data d;
    net w;
    if (!parse(argc, argv, &s)) {
        fputs(usage, stderr);
        return 2;
    }
    if (hk_comm_create_env(&comm, NULL)) fail(NULL, "making the communicator");
    const int first = hk_comm_rank(comm) == 0;
    if (!load(comm, s.data, &d)) {
        free(d.x);
        free(d.label);
        hk_comm_destroy(comm);
        return 2;
    }
    FILE *losses = first && s.losses ? fopen(s.losses, "w") : NULL;
    if (first && s.losses && !losses) {
        fprintf(stderr, "train_digits: cannot write '%s': %s\n", s.losses, strerror(errno));
        return 2;
    }
    make_net(&w, comm, s.wide, s.batch, s.overlap);
    if (first)
        printf("%d ranks, %zu parameters, %d rows to train on, %d held out\n", hk_comm_ranks(comm),
               w.params, d.train, d.rows - d.train);
    const double accuracy = train(&w, &d, comm, &s, losses);
    if (losses) fclose(losses);
    const int short_of = !(accuracy >= s.need);
    if (isnan(accuracy))
        fputs("train_digits: the loss is not finite\n", stderr);
    else if (first && short_of)
        fprintf(stderr, "train_digits: held-out accuracy %.2f %% is below %.2f %%\n", accuracy,
                s.need);
    free_all(&w, comm, &d);
    if (hk_comm_destroy(comm)) fail(NULL, "ending");
    return short_of;
}
