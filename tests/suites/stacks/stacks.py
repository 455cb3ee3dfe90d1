"""Five stacks, each as its client sees it: how a note is written, which notes are there, and which edition of its settings is in force."""

import json
import re
import shutil
import xmlrpc.client
from dataclasses import dataclass, field
from pathlib import Path

from images import STACKS
from machines import Machines
from trial import Failed, expect, require

HERE = Path(__file__).resolve().parent
HOME = 1
NOTE = r"note\d+x"


@dataclass
class Stack:
    machines: Machines
    # The address that moves.
    address: str
    notes: set[str] = field(default_factory=set)
    edition: str = "first"
    # What must never change, such as a key.
    identity: str | None = None

    # Its projects in the order in which they start. The first publishes the port, and the last has the data.
    projects = ("",)
    images = frozenset({""})
    settings = ""

    def folder(self, project: str | None = None) -> Path:
        return self.machines.trial.scratch / (project or self.projects[-1])

    def shell(self, script: str, project: str | None = None) -> str:
        return self.machines.shell(HOME, self.folder(project), script)

    def copy(self) -> None:
        for project in self.projects:
            shutil.copytree(HERE / project, self.folder(project))
        self.choose_version(1)

    def choose_version(self, version: int) -> None:
        (self.folder() / ".env").write_text(f"TAG={version}\n")

    def edit(self) -> None:
        """Edits the settings where they always were. As under Docker, `up` restarts nothing for that."""
        self.shell(f"sed -i s/first/second/ {self.settings}; skein compose up -d; skein compose restart")

    def set_up(self, address: str) -> None:
        self.read(address)

    def has_identity(self, found: str) -> None:
        self.identity = self.identity or found
        expect(found, self.identity)

    def is_updated(self) -> None:
        """The second version has changed the data."""
        require(not self.read(self.address) & self.notes, "the notes are still there")

    def write(self, address: str, note: str) -> None:
        raise NotImplementedError

    def read(self, address: str) -> set[str]:
        """The notes. Fails if the settings are not those of `edition`."""
        raise NotImplementedError


def has_header(response: str, header: str) -> None:
    require(header.lower() in response.lower(), f"the response lacks {header}: {response[:600]}")


class Blog(Stack):
    """Each note is a post, and an upload."""

    projects = ("proxy", "blog")
    images = frozenset({"traefik", "wordpress", "mariadb"})
    settings = "wp-config.php"

    def get(self, address: str, path: str, *words: str, stdin: str = "") -> str:
        return self.machines.curl("--header", "Host: blog.test", *words, f"http://{address}{path}", stdin=stdin)

    def call(self, address: str, method: str, argument: dict[str, object]) -> None:
        request = xmlrpc.client.dumps((1, "admin", "secret", argument), method)
        response = self.get(address, "/xmlrpc.php", "--data-binary", "@-", stdin=request)
        require("<params>" in response, response)

    def set_up(self, address: str) -> None:
        form = "weblog_title=Blog&user_name=admin&admin_password=secret&admin_password2=secret&pw_weak=1&admin_email=admin@blog.test"
        response = self.get(address, "/wp-admin/install.php?step=2", "--data", form)
        require("Success" in response or "Already Installed" in response, response[-1000:])

    def write(self, address: str, note: str) -> None:
        self.call(address, "wp.uploadFile", {"name": f"{note}.txt", "type": "text/plain", "bits": xmlrpc.client.Binary(note.encode())})
        self.call(address, "wp.newPost", {"post_title": note, "post_status": "publish"})

    def read(self, address: str) -> set[str]:
        posts = self.get(address, "/?rest_route=/wp/v2/posts&per_page=100", "--include")
        has_header(posts, "X-Proxy: traefik")
        has_header(posts, f"X-Edition: {self.edition}")
        media = json.loads(self.get(address, "/?rest_route=/wp/v2/media&per_page=100"))
        uploads = {self.get(address, one["source_url"].removeprefix("http://blog.test")) for one in media}
        return set(re.findall(NOTE, posts)) & uploads


class Mosquitto(Stack):
    """Each note is a retained message. The edition is how a client's id must begin."""

    projects = ("mosquitto",)
    images = frozenset({"mosquitto"})
    settings = "config/mosquitto.conf"

    def client(self, program: str, address: str, *words: str) -> str:
        chroot = ["chroot", STACKS / "mosquitto", f"/usr/bin/mosquitto_{program}"]
        return self.machines.trial.on(self.machines.visitor, "timeout", "10", *chroot, "-h", address, "-I", self.edition, *words)

    def write(self, address: str, note: str) -> None:
        self.client("pub", address, "--qos", "1", "--retain", "--topic", f"notes/{note}", "--message", note)

    def read(self, address: str) -> set[str]:
        # The broker's version is retained too, and ends the list.
        topics = ["--topic", "notes/#", "--topic", "$SYS/broker/version"]
        try:
            return set(re.findall(NOTE, self.client("sub", address, *topics, "-C", str(len(self.notes) + 1), "-W", "3")))
        except Failed as failure:
            require("mosquitto version" in str(failure), str(failure))
            return set(re.findall(NOTE, str(failure)))


class Caddy(Stack):
    """Each note is a line of the access log. The client knows the certificate of Caddy's own authority."""

    projects = ("caddy",)
    images = frozenset({"caddy"})
    settings = "Caddyfile"

    def get(self, address: str, path: str, *words: str) -> str:
        return self.machines.curl("--resolve", f"caddy.test:8443:{address}", *words, f"https://caddy.test:8443{path}")

    def trusting(self, address: str, path: str) -> str:
        return self.get(address, path, "--include", "--cacert", str(self.machines.trial.scratch / "caddy.crt"))

    def set_up(self, address: str) -> None:
        self.shell("docker compose cp caddy:/data/caddy/pki/authorities/local/root.crt ../caddy.crt")
        self.trusting(address, "/")

    def write(self, address: str, note: str) -> None:
        require(self.trusting(address, f"/?{note}").endswith("welcome\n"), "the site is missing")

    def read(self, address: str) -> set[str]:
        log = self.trusting(address, "/logs/access.log")
        has_header(log, f"X-Edition: {self.edition}")
        return set(re.findall(NOTE, log))

    def is_updated(self) -> None:
        require(not re.findall(NOTE, self.get(self.address, "/logs/access.log", "--insecure")), "the notes are still there")


class Syncthing(Stack):
    """Each note is a folder in its settings. It writes those itself, so they have moved, and are edited by `cp`."""

    projects = ("syncthing",)
    images = frozenset({"syncthing"})

    def get(self, address: str, path: str, *words: str) -> str:
        return self.machines.curl("--header", "X-API-Key: lab", *words, f"http://{address}:8384/rest{path}")

    def edit(self) -> None:
        self.shell("""skein compose stop
            skein compose cp syncthing:/config/config.xml ../config.xml
            sed -i 's/>first</>second</' ../config.xml
            skein compose cp ../config.xml syncthing:/config/config.xml
            skein compose start""")

    def write(self, address: str, note: str) -> None:
        self.get(address, "/config/folders", "--data", json.dumps({"id": note, "path": f"/sync/{note}"}))

    def read(self, address: str) -> set[str]:
        self.has_identity(json.loads(self.get(address, "/system/status"))["myID"])
        expect(json.loads(self.get(address, "/config/gui"))["theme"], self.edition)
        return set(re.findall(NOTE, self.get(address, "/config/folders")))

    def is_updated(self) -> None:
        require(json.loads(self.get(self.address, "/system/status"))["myID"] != self.identity, "it has its identity")


class Money(Stack):
    """Each note is a member of a project. Version 7 migrates the database, which version 6 then refuses."""

    projects = ("money",)
    images = frozenset({"ihatemoney", "mariadb"})
    settings = "ihatemoney.cfg"

    def get(self, address: str, path: str, *words: str) -> str:
        return self.machines.curl("--user", "flat:secret", *words, f"http://{address}:8000{path}")

    def set_up(self, address: str) -> None:
        self.get(address, "/api/projects", "--data", "name=Flat&id=flat&password=secret&contact_email=flat@example.com")

    def write(self, address: str, note: str) -> None:
        self.get(address, "/api/projects/flat/members", "--data", f"name={note}")

    def read(self, address: str) -> set[str]:
        require(f"/edition-{self.edition}" in self.get(address, "/"), f"its page is not of the {self.edition} edition")
        return set(re.findall(NOTE, self.get(address, "/api/projects/flat/members")))

    def is_updated(self) -> None:
        columns = self.shell("skein compose exec -T db mariadb --no-defaults --socket=/tmp/socket app -e 'describe bill'")
        require("bill_type" in columns, "the database is not migrated")
        self.read(self.address)


ALL = {"blog": Blog, "mosquitto": Mosquitto, "caddy": Caddy, "syncthing": Syncthing, "money": Money}
