# SPDX-License-Identifier: Apache-2.0
"""Progress tests: in Gloo's place, a call may wait only for what it waits for on Gloo.

late_rank.py makes one rank late for a collective. script.py runs a program in which ranks wait for
each other, and generator.py draws one. campaign.py compares both kinds of case on each layout, and
main.py is the command.
"""
