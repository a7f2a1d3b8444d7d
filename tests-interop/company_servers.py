"""A real OpenID Connect provider and a real LDAP server, on loopback."""

import json
import shutil
import socket
import subprocess
import urllib.parse
import urllib.request
from pathlib import Path

from conftest import free_port, make_certificates
from fleet_api import WAIT_S, until

# With characters that the Authorization header must encode.
CLIENT_SECRET = "the client's secret: 100% + more"
SERVICE_PASSWORD = "the-password-of-the-service-account"
BASE = "dc=example,dc=com"
GROUPS = {"Desk": ["ann", "local", "eve", "o(dd)*", "leaver"], "North": ["ann"], "Admins": ["bob"]}
PEOPLE = ["ann", "bob", "eve", "guest", "local", "leaver", "o(dd)*"]


class Server:
    def launch(self, command, log):
        with open(log, "a") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=output)

        def listens():
            assert self.process.poll() is None, log.read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        until(listens)

    def kill(self):
        self.process.kill()
        self.process.wait()


class StopAtDashboard(urllib.request.HTTPRedirectHandler):
    """Follows only the redirects within the provider."""

    def http_error_303(self, request, answer, code, message, headers):
        target = urllib.parse.urlsplit(urllib.parse.urljoin(request.full_url, headers["Location"]))
        if target.netloc != request.host:
            return answer
        return super().http_error_303(request, answer, code, message, headers)


class Provider(Server):
    def __init__(self, folder):
        self.port = free_port()
        self.issuer = f"http://127.0.0.1:{self.port}"
        script = Path(__file__).with_name("provider.js")
        self.launch(["node", script, str(self.port)], folder / "provider.log")
        users = {"ann": ["desk", "north"], "bob": ["admins"], "guest": [], "local": ["desk"]}
        self.settings = {"users": users, "kids": ["a", "b"]}

    def set(self, **settings):
        self.settings |= settings
        body = json.dumps(self.settings).encode()
        request = urllib.request.Request(f"{self.issuer}/settings", body, method="PUT")
        urllib.request.urlopen(request, timeout=WAIT_S).close()

    def register(self, *redirect_urls):
        self.set(client={"client_id": "meridian", "client_secret": CLIENT_SECRET,
                         "redirect_uris": redirect_urls})

    def configuration(self, redirect_url):
        return f"""
[auth.oidc]
issuer = "{self.issuer}"
client_id = "meridian"
client_secret = "{CLIENT_SECRET}"
redirect_urls = ["{redirect_url}"]
label = "Example ID"
roles = {{ desk = "dispatcher", admins = "admin" }}
regions = {{ north = "hel, oulu" }}
"""

    def visit(self, url, user):
        """Signs in as a new browser does. Returns the parameters that go to the dashboard."""
        browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(), StopAtDashboard)
        with browser.open(url, timeout=WAIT_S) as form:
            address = form.url
        with browser.open(f"{address}?user={user}", timeout=WAIT_S) as back:
            query = urllib.parse.urlsplit(back.headers["Location"]).query
        return dict(urllib.parse.parse_qsl(query))


def person(name):
    return f"uid={name},ou=people,{BASE}"


def group(name):
    return f"cn={name},ou=groups,{BASE}"


class Directory(Server):
    """The password of a person is its name with "-password". Only the service account reads."""

    def __init__(self, folder):
        self.folder, self.port, self.tls_port = folder, free_port(), free_port()
        self.url = f"ldap://127.0.0.1:{self.port}"
        self.tls_url = f"ldaps://127.0.0.1:{self.tls_port}"
        make_certificates(folder)
        (folder / "password").write_text(SERVICE_PASSWORD + "\n")
        (folder / "slapd.conf").write_text(f"""
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload memberof
moduleload ppolicy
TLSCertificateFile {folder}/server.pem
TLSCertificateKeyFile {folder}/server.key
# A bind with a name and without a password succeeds, as in Active Directory.
allow bind_anon_dn
database mdb
suffix {BASE}
rootdn cn=root,{BASE}
rootpw root
directory {folder}
dbnosync
overlay memberof
overlay ppolicy
access to attrs=userPassword by anonymous auth
access to * by dn.exact="{person("service")}" read by anonymous auth
""")
        self.start()
        entries = [f"dn: {BASE}\nobjectClass: domain\n"]
        entries += [f"dn: ou={unit},{BASE}\nobjectClass: organizationalUnit\n"
                    for unit in ("people", "groups")]
        passwords = {name: f"{name}-password" for name in PEOPLE} | {"service": SERVICE_PASSWORD}
        entries += [f"dn: {person(name)}\nobjectClass: account\nobjectClass: simpleSecurityObject\n"
                    f"userPassword: {password}\n" for name, password in passwords.items()]
        entries += [f"dn: {group(name)}\nobjectClass: groupOfNames\n"
                    + "".join(f"member: {person(member)}\n" for member in members)
                    for name, members in GROUPS.items()]
        self.change("\n".join(entries))

    def start(self):
        program = shutil.which("slapd", path="/usr/sbin")
        assert program, "slapd is missing: run scripts/setup --tests"
        # With -d it stays in the foreground. The port that `launch` waits for opens last.
        command = [program, "-d", "none", "-f", self.folder / "slapd.conf"]
        self.launch([*command, "-h", f"{self.tls_url} {self.url}"], self.folder / "slapd.log")

    def change(self, ldif):
        command = ["ldapmodify", "-a", "-x", "-H", self.url, "-D", f"cn=root,{BASE}", "-w", "root"]
        subprocess.run(command, input=ldif, text=True, check=True, stdout=subprocess.DEVNULL)

    def configuration(self, url, more=""):
        return f"""
[auth.ldap]
url = "{url}"
ca = "{self.folder}/ca.pem"
bind_dn = "{person("service")}"
bind_password_file = "{self.folder}/password"
user_base = "ou=people,{BASE}"
roles = {{ "{group("desk")}" = "dispatcher", "{group("ADMINS")}" = "admin" }}
regions = {{ "{group("North")}" = "hel" }}
{more}
"""
