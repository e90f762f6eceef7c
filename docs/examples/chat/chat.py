"""A Django Channels chat server. docs/redis/messages.md explains how to run it."""

import os

from channels.generic.websocket import AsyncWebsocketConsumer
from channels.routing import ProtocolTypeRouter
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import HttpResponse
from django.urls import path

CHANNEL_LAYERS = {
    "default": {
        "BACKEND": "channels_redis.pubsub.RedisPubSubChannelLayer",
        "CONFIG": {"hosts": [os.environ["REDIS_URL"]]},
    }
}
settings.configure(CHANNEL_LAYERS=CHANNEL_LAYERS, ROOT_URLCONF=__name__)

PAGE = """<input onchange="socket.send(value)"><pre id="log"></pre><script>
const socket = new WebSocket(`ws://${location.host}`);
socket.onmessage = (event) => log.append(event.data + "\\n")</script>"""


class Chat(AsyncWebsocketConsumer):
    """Broadcasts each message to the clients of all servers."""

    groups = ("lobby",)

    async def receive(self, text_data: str) -> None:
        await self.channel_layer.group_send("lobby", {"type": "say", "text": text_data})

    async def say(self, event: dict[str, str]) -> None:
        await self.send(event["text"])


urlpatterns = [path("", lambda request: HttpResponse(PAGE))]
application = ProtocolTypeRouter({"http": get_asgi_application(), "websocket": Chat.as_asgi()})
