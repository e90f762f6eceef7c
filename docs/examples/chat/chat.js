// A Socket.IO chat server. docs/redis/messages.md explains how to run it.
const { createServer } = require("node:http");
const { Server } = require("socket.io");
const { createAdapter } = require("@socket.io/redis-adapter");
const { createClient } = require("redis");

const page = `<!doctype html><input onchange="socket.emit('say', value)"><pre id="log"></pre>
<script src="/socket.io/socket.io.js"></script>
<script>const socket = io().on("say", (text) => log.append(text + "\\n"))</script>`;

const connect = () => createClient({ url: process.env.REDIS_URL }).on("error", console.error).connect();

Promise.all([connect(), connect()]).then(([publisher, subscriber]) => {
  const web = createServer((request, response) => response.end(page));
  const io = new Server(web, { adapter: createAdapter(publisher, subscriber) });
  io.on("connection", (socket) => socket.on("say", (text) => io.emit("say", text)));
  web.listen(process.env.PORT, "127.0.0.1");
});
