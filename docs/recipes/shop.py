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

LOGIN_S = 30 * 60

client = SyncClient(os.environ.get("DYNAMO_NODES", "http://127.0.0.1:8098").split(","))
logins = client.bucket("logins", codec=JSON)
carts = client.bucket("carts", bucket_type="sets")


def click(action: str, word: str, cookies: dict[str, str], session: Session) -> tuple[str, str]:
    """The status and text for /login/USER, /add/ITEM, /remove/ITEM, /cart and /logout."""
    if action == "login":  # a real shop checks a password here
        cookies["login"] = secrets.token_urlsafe()
        logins.put(cookies["login"], {"user": word}, ttl_s=LOGIN_S, session=session)
    key = cookies.get("login")
    if not key or (login := logins.get(key, session=session).value) is None:
        return "401 Unauthorized", "please log in"
    if action == "logout":
        logins.delete(key, session=session)
        return "200 OK", "goodbye"
    logins.touch(key, ttl_s=LOGIN_S, session=session)  # unlike a put, it cannot undo a logout

    cart = carts.set(login["user"])
    if action == "add":
        cart.add(word, session=session)
    elif action == "remove":
        cart.remove(word, session=session)
    return "200 OK", f"{login['user']} has {sorted(cart.get(session=session).value)}"


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    """The shop for any WSGI server."""
    action, _, word = environ["PATH_INFO"].strip("/").partition("/")
    cookies = {name: c.value for name, c in SimpleCookie(environ.get("HTTP_COOKIE")).items()}
    try:
        session = Session(cookies.get("seen"))  # the next click sees this one, through any node
        status, text = click(action, word, cookies, session)
        cookies["seen"] = session.token
    except BadRequest as error:  # perhaps a damaged cookie, which must not come back
        status, text, cookies["seen"] = "400 Bad Request", str(error), ""
    except DynamoError as error:
        status, text = "503 Service Unavailable", str(error)
    own = [name for name in ("login", "seen") if name in cookies]
    headers = [("Set-Cookie", f"{name}={cookies[name]}; Path=/; HttpOnly") for name in own]
    start_response(status, [("Content-Type", "text/plain; charset=utf-8"), *headers])
    return [f"{text}\n".encode()]


if __name__ == "__main__":
    host, _, port = sys.argv[1].rpartition(":")
    make_server(host, int(port), application).serve_forever()
