/* SPDX-License-Identifier: Apache-2.0 */
#include "top/top.h"

#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <termios.h>
#include <unistd.h>

/* The alternate screen, a hidden cursor, and no automatic wrapping. */
#define ENTER "\033[?1049h\033[?25l\033[?7l"
#define LEAVE "\033[?7h\033[?25h\033[?1049l"

static struct termios saved;
static bool has_keyboard;

static void write_control(const char *text)
{
    if (write(STDOUT_FILENO, text, strlen(text)) < 0) return; /* the terminal is gone */
}

static void enter(void)
{
    struct termios unbuffered = saved;
    unbuffered.c_lflag &= ~(tcflag_t)(ICANON | ECHO);
    unbuffered.c_cc[VMIN] = 1;
    if (has_keyboard) tcsetattr(STDIN_FILENO, TCSANOW, &unbuffered);
    write_control(ENTER);
}

static void leave(void)
{
    write_control(LEAVE);
    if (has_keyboard) tcsetattr(STDIN_FILENO, TCSANOW, &saved);
}

static void on_signal(int number)
{
    if (number == SIGWINCH) return; /* it only ends the wait */
    leave();
    struct sigaction handler;
    sigaction(number, &(struct sigaction){.sa_handler = SIG_DFL}, &handler);
    raise(number);
    sigaction(number, &handler, NULL); /* after SIGTSTP and SIGCONT */
    enter();
}

void terminal_open(void)
{
    static const int signals[] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGTSTP, SIGWINCH};
    has_keyboard = tcgetattr(STDIN_FILENO, &saved) == 0;
    for (size_t i = 0; i < sizeof signals / sizeof *signals; i++)
        sigaction(signals[i], &(struct sigaction){.sa_handler = on_signal, .sa_flags = SA_NODEFER},
                  NULL);
    atexit(leave);
    enter();
}

void terminal_size(int *rows, int *columns)
{
    struct winsize size = {0};
    ioctl(STDOUT_FILENO, TIOCGWINSZ, &size);
    *rows = size.ws_row ? size.ws_row : 24;
    *columns = size.ws_col ? size.ws_col : 80;
}

void terminal_draw(const char *text)
{
    int rows, columns;
    terminal_size(&rows, &columns);
    for (int row = 1; row <= rows; row++) {
        const int length = (int)strcspn(text, "\n"), shown = length < columns ? length : columns;
        printf("\033[%d;1H\033[K", row);
        if (row == 1)
            printf("\033[7m%-*.*s\033[m", columns, shown, text);
        else
            printf("%.*s\033[m", length, text); /* it may have colors; the terminal cuts it */
        text += length + (text[length] != 0);
    }
    fflush(stdout);
}

bool terminal_wait(int ms)
{
    struct pollfd keyboard = {.fd = has_keyboard ? STDIN_FILENO : -1, .events = POLLIN};
    char keys[64];
    if (poll(&keyboard, 1, ms) <= 0) return true;
    const ssize_t n = read(STDIN_FILENO, keys, sizeof keys);
    return n > 0 && !memchr(keys, 'q', (size_t)n);
}
