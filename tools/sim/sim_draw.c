/* SPDX-License-Identifier: Apache-2.0
 * Draws what `hocket sim` found, as SVG. */
#include "sim.h"

#include <math.h>
#include <stdio.h>

enum { WIDTH = 720, HEIGHT = 400, LEFT = 60, RIGHT = 540, TOP = 30, BOTTOM = 360, LABEL = 15 };

typedef struct scale {
    double low, high; /* log10 of microseconds: whole numbers */
} scale;

static scale times(const sim_table *t)
{
    scale s = {INFINITY, -INFINITY};
    for (size_t i = 0; i < t->nrows; i++)
        for (size_t k = 0; k < t->nbytes; k++) {
            const double us = t->rows[i].at[k].us;
            if (us <= 0) continue;
            s.low = fmin(s.low, floor(log10(us)));
            s.high = fmax(s.high, ceil(log10(us)));
        }
    if (!(s.low < s.high)) s.high = s.low + 1;
    return s;
}

static double x_of(const sim_table *t, size_t k)
{
    return t->nbytes < 2 ? LEFT : LEFT + (double)k * (RIGHT - LEFT) / (double)(t->nbytes - 1);
}
static double y_of(scale s, double log_us)
{
    return BOTTOM - (log_us - s.low) / (s.high - s.low) * (BOTTOM - TOP);
}

/* A power of ten: "10 ms". */
static const char *power_text(double log_us, char text[32])
{
    static const char *const units[] = {"us", "ms", "s"};
    const int unit = log_us < 3 ? 0 : log_us < 6 ? 1 : 2;
    snprintf(text, 32, "%g %s", pow(10, log_us - 3 * unit), units[unit]);
    return text;
}

static void draw_axes(const sim_table *t, scale s)
{
    char text[32];
    for (double d = s.low; d <= s.high; d++)
        printf("<path d='M%d %.0fH%d' stroke='#ddd'/><text x='%d' y='%.0f' text-anchor='end'>%s"
               "</text>\n",
               LEFT, y_of(s, d), RIGHT, LEFT - 6, y_of(s, d) + 4, power_text(d, text));
    for (size_t k = 0; k < t->nbytes; k++)
        printf("<text x='%.0f' y='%d' text-anchor='middle'>%s</text>\n", x_of(t, k), BOTTOM + 20,
               tool_size_text(t->bytes[k], text));
}

static unsigned hue(const sim_table *t, size_t i) { return (unsigned)(i * 360 / t->nrows); }

/* Beside the ends of the lines, from the slowest algorithm down, so that none covers another. */
static void draw_names(const sim_table *t, scale s)
{
    const size_t last = t->nbytes - 1;
    double before = INFINITY, y = 0;
    for (size_t n = 0; n < t->nrows; n++) {
        size_t next = t->nrows;
        for (size_t i = 0; i < t->nrows; i++) {
            /* Equal ones differ by less than can be seen. */
            const double us = t->rows[i].at[last].us * (1 - 1e-9 * (double)i);
            if (us > 0 && us < before &&
                (next == t->nrows || us > t->rows[next].at[last].us * (1 - 1e-9 * (double)next)))
                next = i;
        }
        if (next == t->nrows) return;
        before = t->rows[next].at[last].us * (1 - 1e-9 * (double)next);
        y = fmax(y + LABEL, y_of(s, log10(before)) + 4);
        printf("<text x='%d' y='%.0f' fill='hsl(%u,70%%,40%%)'>%s</text>\n", RIGHT + 8, y,
               hue(t, next), t->rows[next].algorithm);
    }
}

void sim_draw(const sim_table *t)
{
    const scale s = times(t);
    printf("<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 %d %d' font-family='sans-serif' "
           "font-size='12'>\n<rect width='100%%' height='100%%' fill='#fff'/>\n"
           "<text x='%d' y='16'>%s, %u ranks, simulated: time by bytes</text>\n",
           WIDTH, HEIGHT, LEFT, t->op, t->ranks);
    draw_axes(t, s);
    for (size_t i = 0; i < t->nrows; i++) {
        char move = 'M';
        printf("<path fill='none' stroke-width='2' stroke='hsl(%u,70%%,40%%)' d='", hue(t, i));
        for (size_t k = 0; k < t->nbytes; k++) {
            const double us = t->rows[i].at[k].us;
            if (us <= 0) continue;
            printf("%c%.0f %.0f", move, x_of(t, k), y_of(s, log10(us)));
            move = 'L';
        }
        puts("'/>");
    }
    draw_names(t, s);
    puts("</svg>");
}
