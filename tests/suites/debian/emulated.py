"""Boots emulated Debian machines on one network, each with its own kernel and systemd.

They need no hardware virtualisation. They use the network namespace of the calling process, which must be a private one
(`unshare --net`), so they cannot reach anything outside.
"""

import contextlib
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.support.eventually import eventually

NEEDS = ("debootstrap", "ip", "mkfs.ext4", "qemu-img", "qemu-system-x86_64", "ssh", "ssh-keygen", "unshare")
PACKAGES = "debootstrap e2fsprogs iproute2 openssh-client qemu-system-x86 qemu-utils util-linux"

INSIDE = "systemd-sysv,udev,linux-image-cloud-amd64,openssh-server,iproute2,python3,procps"
NETWORK = "10.77.0"
BRIDGE = "lockd-hosts"
BOOT_S = 1200.0
COMMAND_S = 2400.0
MEMORY_MIB = 1024

# These choices avoid what is slow to emulate: wide vector instructions, the kernel's hardening and ssh's default
# key exchange. With fixed addresses, QEMU can also reuse the code that it has translated for an earlier process.
CPU = "Nehalem"
KERNEL_OPTIONS = "mitigations=off norandmaps init_on_alloc=0"
KEY_EXCHANGE = "curve25519-sha256"


def address(number: int) -> str:
    return f"{NETWORK}.{number}"


def mac(number: int) -> str:
    return f"52:54:00:00:00:{number:02x}"


def run(*command: str | Path) -> str:
    return subprocess.run(list(map(str, command)), check=True, stdout=subprocess.PIPE, text=True).stdout


class System:
    """The files of a bootable Debian system, from which each host's disk is made. They are built once and then
    reused.
    """

    def __init__(self, folder: Path) -> None:
        self.root, self.key = folder / "root", folder / "key"

    def make(self) -> None:
        """Builds the system unless it exists. This downloads packages, so it must run outside the private network."""
        if (self.root / "root/.ssh/authorized_keys").exists():
            return
        shutil.rmtree(self.root.parent, ignore_errors=True)
        self.root.parent.mkdir()
        release = re.search(r"VERSION_CODENAME=(\w+)", Path("/etc/os-release").read_text())
        assert release is not None
        run("debootstrap", "--variant=minbase", f"--include={INSIDE}", release[1], self.root)
        timers = ["apt-daily.timer", "apt-daily-upgrade.timer"]  # they would hold apt's lock
        self.inside("systemctl", "mask", *timers)
        self.inside("systemctl", "enable", "systemd-networkd")
        for number in range(1, 10):
            (self.root / f"etc/systemd/network/{number}.network").write_text(
                f"[Match]\nMACAddress={mac(number)}\n[Network]\nAddress={address(number)}/24\n"
            )
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key)
        keys = self.root / "root/.ssh"
        keys.mkdir(mode=0o700, exist_ok=True)
        shutil.copy(self.key.with_suffix(".pub"), keys / "authorized_keys")

    def inside(self, *command: str) -> None:
        run("chroot", self.root, "env", "DEBIAN_FRONTEND=noninteractive", *command)

    def fetch_needs_of(self, package: Path) -> None:
        """Downloads the package's dependencies into apt's cache, since the hosts have no network access."""
        shutil.copy(package, self.root / "package.deb")
        self.inside("apt-get", "update", "-qq")
        self.inside("apt-get", "install", "-y", "-qq", "--download-only", "/package.deb")
        (self.root / "package.deb").unlink()

    def disk(self, into: Path) -> Path:
        image = into / "system.ext4"
        with image.open("wb") as file:
            file.truncate(4 * 2**30)
        run("mkfs.ext4", "-q", "-d", self.root, image)
        return image


class Host:
    """An emulated machine with one processor and one disk, named db1, db2 and so on."""

    def __init__(self, number: int, system: System, disk: Path) -> None:
        self.number, self.name, self._system = number, f"db{number}", system
        self.console = disk.parent / f"{self.name}.log"
        self._disk = disk.parent / f"{self.name}.qcow2"
        run("qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", disk, self._disk)
        run("ip", "tuntap", "add", self.name, "mode", "tap")
        run("ip", "link", "set", self.name, "up", "master", BRIDGE)
        self.switch_on()

    def switch_on(self) -> None:
        (kernel,) = (self._system.root / "boot").glob("vmlinuz-*")
        (initrd,) = (self._system.root / "boot").glob("initrd.img-*")
        self._process = subprocess.Popen(
            [
                *("qemu-system-x86_64", "-accel", "tcg", "-cpu", CPU, "-m", str(MEMORY_MIB), "-display", "none"),
                *("-nodefaults", "-serial", f"file:{self.console}"),
                *("-kernel", kernel, "-initrd", initrd),
                *("-append", f"root=/dev/vda rw console=ttyS0 systemd.hostname={self.name} {KERNEL_OPTIONS}"),
                *("-drive", f"file={self._disk},if=virtio"),
                *("-netdev", f"tap,id=lan,ifname={self.name},script=no,downscript=no"),
                *("-device", f"virtio-net-pci,netdev=lan,mac={mac(self.number)},romfile="),
            ]
        )

    def cut_power(self) -> None:
        """Kills the machine, which loses everything that it has not written to its disk."""
        self._process.kill()
        self._process.wait()

    def wait_until_up(self, last_boot: str = "") -> str:
        """Waits until the host is up with a boot ID other than `last_boot`, and returns that ID."""

        def boot() -> str:
            if self._process.poll() is not None:
                raise RuntimeError(f"{self.name} has ended: {self.console.read_text()[-2000:]}")
            with contextlib.suppress(AssertionError, subprocess.TimeoutExpired):
                found = self.run("cat /proc/sys/kernel/random/boot_id")
                return found if found != last_boot else ""
            return ""

        return eventually(boot, BOOT_S, every_s=1.0)

    def run(self, command: str, given: bytes = b"") -> str:
        """Runs a shell command on the host as root, with `given` as its input, and returns its output."""
        done = subprocess.run([*self._ssh(), command], input=given, capture_output=True, timeout=COMMAND_S)
        said = (done.stdout + done.stderr).decode()
        assert done.returncode == 0, f"{self.name}: {command}: exit code {done.returncode}\n{said}"
        return done.stdout.decode()

    def _ssh(self) -> list[str]:
        options = ["BatchMode=yes", "ConnectTimeout=20", "LogLevel=ERROR", "StrictHostKeyChecking=no"]
        options.append(f"KexAlgorithms={KEY_EXCHANGE}")
        no_files = ["-F", "none", "-o", "UserKnownHostsFile=/dev/null", "-i", str(self._system.key)]
        return ["ssh", *no_files, *(f"-o{option}" for option in options), f"root@{address(self.number)}"]


@contextlib.contextmanager
def hosts(count: int, system: System, folder: Path) -> Iterator[list[Host]]:
    """Boots `count` hosts that can reach each other by name, and yields them once they are up."""
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", BRIDGE, "type", "bridge")
    run("ip", "address", "add", f"{NETWORK}.254/24", "dev", BRIDGE)
    run("ip", "link", "set", BRIDGE, "up")
    disk = system.disk(folder)
    found = [Host(number, system, disk) for number in range(1, count + 1)]
    try:
        for host in found:
            host.wait_until_up()
            host.run("cat >/etc/hosts", names(count, own=host.number).encode())
        yield found
    finally:
        for host in found:
            host.cut_power()


def names(count: int, own: int = 0) -> str:
    """Returns an /etc/hosts in Debian's style, in which a host's own name resolves to 127.0.1.1."""
    lines = [f"{'127.0.1.1' if each == own else address(each)} db{each}" for each in range(1, count + 1)]
    return "\n".join(["127.0.0.1 localhost", *lines, ""])
