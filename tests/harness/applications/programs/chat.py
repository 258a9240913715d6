"""Accepts messages in Slack's format on port 8080, and prints each on one line."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Chat(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        line = " ".join(body["text"].split())
        os.write(1, f"{line}\n".encode())
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


ThreadingHTTPServer(("", 8080), Chat).serve_forever()
