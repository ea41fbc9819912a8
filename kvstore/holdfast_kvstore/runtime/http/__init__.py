"""An HTTP/1.1 server with TLS, streamed bodies, and limits on what a client can hold.

async def handle(exchange: Exchange) -> None:
    await exchange.respond(Response(200, {"Content-Type": "text/plain"}, b"hello"))

server = HttpServer(PlainEndpoint("127.0.0.1:0"), handle)
address = server.start()
"""

from holdfast_kvstore.runtime.http.connection import HttpLimits, HttpServer
from holdfast_kvstore.runtime.http.exchange import Disconnected, Exchange, Response

__all__ = ["Disconnected", "Exchange", "HttpLimits", "HttpServer", "Response"]
