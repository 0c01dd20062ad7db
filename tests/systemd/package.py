"""The life of the package, in this order. Each step leaves a healthy system behind."""

import os
import shutil
import time

from machine import until
from site_of_three import HOSTS, PAGER, SERVERS, commands

UNITS = ("metawatch", "metawatch-forward")
BOTH = " ".join(UNITS)
SETTINGS = "/etc/metawatch/environment"
PURGE = "sudo apt-get purge --yes metawatch"
LOGIN = {"USER": "metawatch", "PASSWORD": "secret"}
QUIET = "io.metawatch.forward.v1.quiet"
# A forwarder that reaches no server pages after 15 s.
LATE = 30


def show(site, unit, name):
    return site.machine.run(f"systemctl show --value --property={name} {unit}")


def says(site, unit, words):
    """Waits until `systemctl status` shows these words to a user who may not read the log."""
    status = f"runuser -u ops -- systemctl status --full {unit}"
    until(f"{unit} says {words}", lambda: words in site.machine.output(status))


def healthy(site):
    says(site, "metawatch", "ok: 3 of 3 servers responded")
    says(site, "metawatch-forward", "forwarding to webhook")


def reconfigure(site, **variables):
    site.will_edit(**variables)
    site.type(f"sudoedit {SETTINGS}; sudo systemctl restart {BOTH}")


def state(site):
    return site.machine.output("find /var/lib/private /var/lib/metawatch* -type f 2>/dev/null")


def from_the_package_to_a_test_page(site):
    began, (setup, test) = time.monotonic(), commands("Debian and Ubuntu")[:2]
    site.will_edit(SERVER=SERVERS, WEBHOOK=PAGER, SYSTEM="prod", **LOGIN)
    said = site.type(setup + test)
    assert "the configuration is valid" in said and site.pages(0), said
    print(f"  {len((setup + test).splitlines())} commands, {time.monotonic() - began:.0f} s", flush=True)
    assert site.machine.run(f"stat --format='%a %U' {SETTINGS}") == "600 root"
    files = site.machine.run("dpkg --listfiles metawatch")
    for name in ("man1/metawatch.1.gz", "completions/metawatch", "vendor-completions/_metawatch", "metawatch.fish"):
        assert name in files, files
    healthy(site)


def a_server_crashes(site):
    since = len(site.posts)
    site.crash_server("s3")
    page = site.post("a page", since, check="META_001", state="firing", severity="critical")
    site.start_server("s3")
    site.post("its end", since, incident=page["incident"], state="resolved")
    healthy(site)


def both_services_crash(site):
    before = [show(site, unit, "MainPID") for unit in UNITS]
    site.machine.run(f"kill -KILL {' '.join(before)}")
    until("new processes", lambda: not {show(site, unit, "MainPID") for unit in UNITS} & {"0", *before})
    healthy(site)


def the_watcher_hangs(site):
    since = len(site.posts)
    site.machine.run(f"kill -STOP {show(site, 'metawatch', 'MainPID')}")
    site.post("a page", since, type=QUIET, state="firing")
    site.post("its end", since, type=QUIET, state="resolved")
    assert "Watchdog timeout" in site.machine.run("journalctl --unit metawatch")
    healthy(site)


def a_reboot_with_a_late_server_pages_nobody(site):
    """The services are given only the local server, so they must remember the others."""
    reconfigure(site, SERVER=f"nats://{HOSTS['s1']}:4222")
    healthy(site)
    remembering = f"grep -rlF '{HOSTS['s1']}:4222\"],\"advertised' /var/lib/private | wc -l"
    until("two files of servers", lambda: site.machine.output(remembering) == "2")
    since = len(site.posts)
    site.machine.write("/etc/nats/late", "")
    site.machine.power_off()
    site.machine.boot()
    says(site, "metawatch", "2 of 3")
    says(site, "metawatch-forward", "forwarding to webhook")
    time.sleep(LATE)
    site.machine.run("rm /etc/nats/late")
    healthy(site)
    # The only watcher was down when s1 stopped. If s1 led, no server can tell it afterwards that the stop was planned.
    pages = [page for page in site.pages(since) if not is_about_the_former_leader(page)]
    assert not pages, pages


def is_about_the_former_leader(page):
    return page.get("peer", {}).get("name") == "s1" and page.get("cause", {}).get("kind") == "down_before_term"


def a_wrong_login_is_named_and_restarts_nothing(site):
    reconfigure(site, PASSWORD="wrong")
    for unit in UNITS:
        says(site, unit, "rejected the user name or password")
        says(site, unit, "check METAWATCH_USER and METAWATCH_PASSWORD")
        assert show(site, unit, "NRestarts") == "0"
    reconfigure(site, **LOGIN)
    healthy(site)


def removal_keeps_the_state_and_a_purge_does_not(site):
    site.type("sudo apt-get remove --yes metawatch")
    assert not site.machine.output("pgrep --exact metawatch")
    assert ".state" in state(site) and "=secret" in site.machine.file(SETTINGS).read_text()
    site.type(PURGE)
    assert not state(site) and not site.machine.output("find /etc /var/lib -maxdepth 4 -name 'metawatch*'")


def nothing_starts_without_a_login(site):
    site.type(commands("Debian and Ubuntu")[0].splitlines()[0])
    for unit in UNITS:
        assert (show(site, unit, "ActiveState"), show(site, unit, "UnitFileState")) == ("inactive", "disabled")
    began = time.monotonic()
    reconfigure(site, WEBHOOK=PAGER)
    for unit in UNITS:
        says(site, unit, "no credentials are set")
        says(site, unit, "set METAWATCH_USER and METAWATCH_PASSWORD")
    until("two restarts", lambda: max(int(show(site, unit, "NRestarts")) for unit in UNITS) >= 2)
    assert time.monotonic() - began >= 20
    site.type(PURGE)


def an_upgrade_keeps_settings_and_open_incidents(site):
    """The older package is this one with a lower version, and with the program of $METAWATCH_OLD if that is set."""
    machine = site.machine
    machine.run("dpkg-deb --raw-extract /srv/release/metawatch_*_$(dpkg --print-architecture).deb /srv/older")
    if old := os.environ.get("METAWATCH_OLD"):
        shutil.copy(old, machine.file("/srv/older/usr/bin/metawatch"))
    machine.run("sed -i 's/^Version: .*/&~older/' /srv/older/DEBIAN/control; dpkg-deb -Znone --build /srv/older; dpkg -i /srv/older.deb")
    # A receiver in the forwarder's own file must work, too.
    machine.write("/etc/metawatch/forward.environment", f"METAWATCH_WEBHOOK={PAGER}\n", 0o600)
    site.will_edit(SERVER=SERVERS, **LOGIN)
    site.type(commands("Debian and Ubuntu")[0].split("\n", 1)[1])
    says(site, "metawatch", "ok: 3 of 3 servers")
    since, settings = len(site.posts), machine.file(SETTINGS).read_text()
    site.crash_server("s3")
    page = site.post("a page", since, check="META_001", state="firing", severity="critical")
    before = {show(site, unit, "MainPID") for unit in UNITS}

    site.type(commands("Debian and Ubuntu")[0].splitlines()[0])
    assert "older" not in machine.run("dpkg-query --show metawatch") and machine.file(SETTINGS).read_text() == settings
    says(site, "metawatch", "2 of 3")
    says(site, "metawatch-forward", "forwarding to webhook")
    assert not {show(site, unit, "MainPID") for unit in UNITS} & before
    assert [show(site, unit, "UnitFileState") for unit in UNITS] == ["enabled", "enabled"]
    site.start_server("s3")
    site.post("the end of the same incident", since, incident=page["incident"], state="resolved")
    assert {post["incident"] for post in site.pages(since) if post.get("check") == "META_001"} == {page["incident"]}
    site.type(PURGE)


def the_archive_installs_by_hand(site):
    site.machine.run("rm -rf /etc/metawatch")
    site.will_edit(SERVER=SERVERS, WEBHOOK=PAGER, **LOGIN)
    site.type(commands("Other systems")[0] + commands("systemd")[0])
    healthy(site)


def the_package_takes_over_from_an_installation_by_hand(site):
    files, settings = state(site), site.machine.file(SETTINGS).read_text()
    site.type(commands("Switching to the Debian package", "CHANGELOG.md")[0])
    healthy(site)
    assert site.machine.run(f"readlink /proc/{show(site, 'metawatch', 'MainPID')}/exe") == "/usr/bin/metawatch"
    assert site.machine.file(SETTINGS).read_text() == settings and set(files.split()) <= set(state(site).split())
    site.type(PURGE)


STEPS = (
    from_the_package_to_a_test_page,
    a_server_crashes,
    both_services_crash,
    the_watcher_hangs,
    a_reboot_with_a_late_server_pages_nobody,
    a_wrong_login_is_named_and_restarts_nothing,
    removal_keeps_the_state_and_a_purge_does_not,
    nothing_starts_without_a_login,
    an_upgrade_keeps_settings_and_open_incidents,
    the_archive_installs_by_hand,
    the_package_takes_over_from_an_installation_by_hand,
)
