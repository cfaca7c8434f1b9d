"""The process that prints a dump as it is converted for NDB. A restore pipes the output into MySQL."""

import signal
import sys
from pathlib import Path

from provisioning.dumps.findings import Findings, format_problems
from provisioning.dumps.output import write_sql
from provisioning.dumps.placeholder import PLACEHOLDER
from provisioning.dumps.plan import plan_import
from provisioning.dumps.unpack import read_chunks


def main() -> None:
    """Print a converted dump, and its problems on standard error.

    With an administrator's login as the second argument, as in a restore, a dump with problems is not printed: the file
    may have changed since the plan.
    """
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # if MySQL stops, its error is the one to read
    dump, administrator, findings = Path(sys.argv[1]), "".join(sys.argv[2:3]), Findings()
    plan = plan_import(read_chunks(dump), findings, administrator)
    if findings.problems:
        sys.stderr.write(f"{dump} cannot be imported:{format_problems(findings.problems)}\n")
        if administrator or not plan.tables:
            sys.exit(1)
    try:
        with open(sys.stdout.fileno(), "wb", closefd=False) as output:
            output.writelines(write_sql(read_chunks(dump), plan))
            if plan.prefix == PLACEHOLDER:
                # Pydantic takes longer to import than a small dump to print.
                from provisioning.backup.package import read_package  # noqa: PLC0415

                if package := read_package(dump):
                    output.write(package.render_sql(findings.options))
    except OSError as error:
        sys.exit(f"{dump} cannot be printed: {error.strerror}")


if __name__ == "__main__":
    main()
