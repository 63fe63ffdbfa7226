"""Stands in for the kubectl commands of docs/runbooks.md. It runs each pod of the manifests on an emulated machine.

A pod gets the manifest's command, ConfigMap and volume claim, and the secrets that the operator has created. There are
no images, probes or security contexts. The replies repeat those of the real kubectl.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import click
import yaml

MACHINES = Path(os.environ.get("MACHINES", ""))
CLAIMS = MACHINES / "claims"


def manifest(file: str) -> dict[str, Any]:
    """Returns the objects of a manifest in the operator's directory, by kind."""
    return {each["kind"]: each for each in yaml.safe_load_all(Path(file).read_text())}


def run_in(pod: str, *command: str) -> None:
    subprocess.run([MACHINES / pod / "enter", *command], check=True)


def start(pod: str, spec: dict[str, Any], claims: dict[str, str]) -> None:
    """Mounts a pod's volumes and starts its container. `claims` maps the name of a volume to its claim."""
    (container,) = spec["containers"]
    volumes = {each["name"]: each for each in spec["volumes"]}
    for mount in container["volumeMounts"]:
        name, path = mount["name"], mount["mountPath"]
        run_in(pod, "mkdir", "-p", path)
        if name in claims:
            run_in(pod, "mount", "--bind", str(CLAIMS / claims[name]), path)
        elif "configMap" in volumes[name]:
            run_in(pod, "cp", str(Path("cluster.yml").absolute()), path)
        else:
            run_in(pod, "cp", "-pRT", str(Path("secrets").absolute()), path)
    with (MACHINES / pod / "log").open("a") as log:
        command = [str(MACHINES / pod / "enter"), f"HOSTNAME={pod}", *container["command"]]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
    (MACHINES / pod / "service").write_text(str(process.pid))


def stop(pod: str) -> None:
    run_in(pod, "sh", "-ec", "systemctl stop lockd; umount /var/lib/lockd")


def scale(replicas: int) -> None:
    """Starts all pods of the StatefulSet, or stops them if `replicas` is 0."""
    spec = manifest("lockd.yml")["StatefulSet"]["spec"]
    (volume,) = (each["metadata"]["name"] for each in spec["volumeClaimTemplates"])
    for pod in (f"lockd-{number}" for number in range(spec["replicas"])):
        if replicas:
            (CLAIMS / f"{volume}-{pod}").mkdir(parents=True, exist_ok=True)
            start(pod, spec["template"]["spec"], {volume: f"{volume}-{pod}"})
        else:
            stop(pod)


def create(file: str) -> None:
    """Creates the claim and the pod of a manifest."""
    objects = manifest(file)
    claim, pod = (objects[kind]["metadata"]["name"] for kind in ("PersistentVolumeClaim", "Pod"))
    (CLAIMS / claim).mkdir()
    spec = objects["Pod"]["spec"]
    claimed = [each for each in spec["volumes"] if "persistentVolumeClaim" in each]
    start(pod, spec, {each["name"]: each["persistentVolumeClaim"]["claimName"] for each in claimed})
    click.echo(f"persistentvolumeclaim/{claim} created\npod/{pod} created")


def execute(pod: str, command: list[str]) -> int:
    """Runs a command in a pod, without a terminal, and returns its exit code."""
    done = subprocess.run([MACHINES / pod / "enter", *command], capture_output=True)
    sys.stdout.buffer.write(done.stdout + done.stderr if sys.stdout.isatty() else done.stdout)
    return done.returncode


def main(arguments: list[str]) -> int:
    match arguments:
        case ["-n", "lockd", "scale", "statefulset", "lockd", "--replicas", replicas]:
            scale(int(replicas))
            click.echo("statefulset.apps/lockd scaled")
        case ["-n", "lockd", "delete", "pvc", *claims]:
            for claim in claims:
                shutil.rmtree(CLAIMS / claim)
                click.echo(f'persistentvolumeclaim "{claim}" deleted from lockd namespace')
        case ["-n", "lockd", "create", "--filename", file]:
            create(file)
        case ["-n", "lockd", "wait", "--for", _, pod, "--timeout", _]:
            click.echo(f"{pod} condition met")
        case ["-n", "lockd", "delete", "pod", pod]:
            stop(pod)
            click.echo(f'pod "{pod}" deleted from lockd namespace')
        case ["-n", "lockd", "exec", pod, "--", *command] | ["-n", "lockd", "exec", "-i", pod, "--", *command]:
            return execute(pod, command)
        case _:
            sys.exit(f"the stand-in for kubectl does not know: {arguments}")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
