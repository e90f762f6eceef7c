"""The Redis protocol (RESP2 and RESP3): parses commands, calls `api/`, and renders replies.

server.py, connection.py   sockets, and the memory of what waits
session.py                 one client's commands: logins, pipelines, MULTI
commands/                  the table of commands, and what each means in operations of the store
parser.py, replies.py      the bytes
"""
