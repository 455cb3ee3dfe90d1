"""A minimal S3 server for the witness: s3_server.py ADDRESS PORT DIRECTORY ACCESS_KEY

Buckets are subdirectories of DIRECTORY, so they can be archived. Requests are logged to stderr. The access key is checked,
but the signature is not.
"""

import hashlib
import sys
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit
from xml.etree import ElementTree


class Server(HTTPServer):
    """Handles one request at a time, which makes conditional writes atomic."""

    def __init__(self, address: str, port: int, root: Path, access_key: str) -> None:
        self.root, self.access_key = root.resolve(), access_key
        super().__init__((address, port), Handler)

    def server_bind(self) -> None:
        # The base class would also do a reverse DNS lookup.
        self.socket.bind(self.server_address)


class Handler(BaseHTTPRequestHandler):
    server: Server

    def respond(self) -> None:
        status, body = self.execute(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", f'"{hashlib.sha256(body).hexdigest()}"')
        self.send_header("Last-Modified", self.date_time_string(0))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = respond

    def execute(self, body: bytes) -> tuple[HTTPStatus, bytes]:
        if f"Credential={self.server.access_key}/" not in self.headers.get("Authorization", ""):
            return HTTPStatus.FORBIDDEN, b""
        url = urlsplit(self.path)
        path, query = self.server.root / url.path.lstrip("/"), parse_qs(url.query, keep_blank_values=True)
        match self.command:
            case "GET" if "list-type" in query:
                return HTTPStatus.OK, list_objects(path, query.get("prefix", [""])[0])
            case "GET" if path.is_file():
                return HTTPStatus.OK, path.read_bytes()
            case "PUT" if path.exists() and self.headers.get("If-None-Match") == "*":
                return HTTPStatus.PRECONDITION_FAILED, b""
            case "PUT":
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(body)
                return HTTPStatus.OK, b""
            case "POST" if "delete" in query:
                for key in ElementTree.fromstring(body).iterfind(".//{*}Key"):
                    (path / str(key.text)).unlink(missing_ok=True)
                return HTTPStatus.OK, b"<DeleteResult><Deleted><Key/></Deleted></DeleteResult>"
            case "DELETE":
                path.unlink(missing_ok=True)
                return HTTPStatus.NO_CONTENT, b""
        return HTTPStatus.NOT_FOUND, b""


def list_objects(bucket: Path, prefix: str) -> bytes:
    sizes = {str(path.relative_to(bucket)): path.stat().st_size for path in sorted(bucket.rglob("*")) if path.is_file()}
    contents = "".join(
        f"<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>1970-01-01T00:00:00Z</LastModified></Contents>"
        for key, size in sizes.items()
        if key.startswith(prefix)
    )
    return f"<ListBucketResult>{contents}</ListBucketResult>".encode()


if __name__ == "__main__":
    address, port, directory, access_key = sys.argv[1:]
    server = Server(address, int(port), Path(directory), access_key)
    print("listening", file=sys.stderr, flush=True)
    server.serve_forever()
