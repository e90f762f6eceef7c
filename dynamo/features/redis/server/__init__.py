"""The Redis protocol (RESP2 and RESP3): parses commands, calls `../api/`, and renders replies.

server.py, connection.py   sockets, and limits on buffered input
failover.py                moves clients to other nodes, as a Sentinel does
session.py                 one client's commands: logins, pipelines, MULTI
transaction.py             what a MULTI has queued
activity.py                counts and times commands, and keeps the slow ones
error_stats.py             counts error replies, and logs refusals
commands/                  the table of all commands; those on keys are in `../rules/`
parser.py, output.py       parse commands, and encode replies
"""
