"""Clients that take more than a URL and a key."""

import os
import ssl

import gevent.ssl
from websockets.sync.client import connect


def triton_client(module, endpoint, **options):
    """The client of one of tritonclient's four modules."""
    if not endpoint.is_tls:
        return module.InferenceServerClient(endpoint.address, **options)
    url = endpoint.address + endpoint.prefix
    if "grpc" in module.__name__:
        url, options["root_certificates"] = endpoint.address, os.environ["SSL_CERT_FILE"]
    elif "aio" in module.__name__:
        options["ssl_context"] = ssl.create_default_context()
    else:
        # The default context's sockets block gevent, so `async_infer` would send one request at a time.
        context = gevent.ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_default_certs()
        options["ssl_context_factory"] = lambda: context
    client = module.InferenceServerClient(url, ssl=True, **options)

    def add_key(request):
        # A request with two keys gets 401.
        if "x-api-key" not in map(str.lower, request.headers):
            request.headers.update(endpoint.headers)

    client.register_plugin(add_key)
    return client


def websocket(endpoint):
    return connect(endpoint.socket_url, ssl=endpoint.socket_tls, additional_headers=endpoint.headers)
