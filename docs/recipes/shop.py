"""A shop that keeps nothing in its process: `python shop.py HOST:PORT`."""

import os
import secrets
import sys
from collections.abc import Callable
from http.cookies import SimpleCookie
from typing import Any
from wsgiref.simple_server import make_server

from dynamo import JSON, DynamoError, Session, SyncClient
from dynamo.errors import BadRequest

SESSION_S = 30 * 60

client = SyncClient(os.environ.get("DYNAMO_NODES", "http://127.0.0.1:8098").split(","))
sessions = client.bucket("sessions", codec=JSON)
carts = client.bucket("carts", bucket_type="shop-sets")


def click(action: str, word: str, cookies: dict[str, str], seen: Session) -> tuple[str, str]:
    """The status and text for /login/USER, /add/ITEM, /remove/ITEM, /cart and /logout."""
    if action == "login":  # a real shop checks a password here
        cookies["sid"] = secrets.token_urlsafe()
        sessions.put(cookies["sid"], {"user": word}, ttl_s=SESSION_S, session=seen)
    key = cookies.get("sid")
    if not key or (session := sessions.get(key, session=seen).value) is None:
        return "401 Unauthorized", "please log in"
    if action == "logout":
        sessions.delete(key, session=seen)
        return "200 OK", "goodbye"
    sessions.touch(key, ttl_s=SESSION_S, session=seen)  # unlike a put, it cannot undo a logout

    cart = carts.set(session["user"])
    if action == "add":
        cart.add(word, session=seen)
    elif action == "remove":
        cart.remove(word, session=seen)
    return "200 OK", f"{session['user']} has {sorted(cart.get(session=seen).value)}"


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    """The shop for any WSGI server."""
    action, _, word = environ["PATH_INFO"].strip("/").partition("/")
    cookies = {name: c.value for name, c in SimpleCookie(environ.get("HTTP_COOKIE")).items()}
    try:
        seen = Session(cookies.get("seen"))  # the next click sees this one, through any node
        status, text = click(action, word, cookies, seen)
        cookies["seen"] = seen.token
    except BadRequest as error:  # perhaps a damaged cookie, which must not come back
        status, text, cookies["seen"] = "400 Bad Request", str(error), ""
    except DynamoError as error:
        status, text = "503 Service Unavailable", str(error)
    own = [name for name in ("sid", "seen") if name in cookies]
    headers = [("Set-Cookie", f"{name}={cookies[name]}; Path=/; HttpOnly") for name in own]
    start_response(status, [("Content-Type", "text/plain; charset=utf-8"), *headers])
    return [f"{text}\n".encode()]


if __name__ == "__main__":
    host, _, port = sys.argv[1].rpartition(":")
    make_server(host, int(port), application).serve_forever()
