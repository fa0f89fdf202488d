/** Renders the list of errors from the tables in src/lib/errors.ts. */
import { constants } from "node:os";
import { type ErrorCode, errnoOf, exitCodeOf, httpStatusOf } from "../../src/lib/errors.ts";

const introduction = `# Errors

Every failure has a *code*. The SDK, Python and the REST API report it by name, a mount as an errno, and
the CLI as an exit status. The [S3 API](../guides/s3-api.md) uses the errors of S3.
[Troubleshooting](../operations/troubleshooting.md) covers the problems that \`weir status\` reports.

An error's *outcome* is \`notApplied\` if the call is safe to repeat. If it is \`unknown\`, the call may have
taken effect, so check before you repeat it.

## Codes

The exit status 0 is success. With 1, the command ran and found a problem, or failed for some files.

| Code | errno | HTTP | Exit | Meaning and remedy |
|---|---|---|---|---|`;

const meaningOf: Readonly<Record<ErrorCode, string>> = {
  NotFound:
    "There is no such file or object. If another client or program has created it, see [cached names](posix.md#cached-names) and [outside changes](corner-cases.md#changes-made-directly-in-the-ufs).",
  AlreadyExists: "The name is taken.",
  NotDirectory:
    "A directory is needed, and the name is a file. A bucket can [have both](corner-cases.md#changes-made-directly-in-the-ufs), and a [cached name](posix.md#cached-names) can be outdated.",
  IsDirectory: "A file is needed, and the name is a directory.",
  NotEmpty: "The directory has entries.",
  PermissionDenied:
    "The caller lacks permission. See [owners and permissions](corner-cases.md#owners-and-permissions) and [renames in a bucket](corner-cases.md#renames-in-a-bucket).",
  NotPermitted:
    "The operation is forbidden whatever the mode, such as a `chmod` of another user's file.",
  Unauthenticated: "A certificate or token is missing, expired, revoked or not trusted.",
  ReadOnly: "The path or its mount is read-only.",
  InvalidArgument: "The request is invalid.",
  NameTooLong:
    "The limits are 255 bytes for a name, 8 KiB for a new directory's path, and in S3, 1,024 bytes for a key and 1,600 for a link target.",
  TooManyLinks: "The file has the most hard links that it can have.",
  CrossMount: "A rename or a hard link would cross from one UFS mount to another. Copy the file.",
  NoSpace:
    "The tiers are full of `MUST_CACHE` data, or the UFS is full or unreachable. Persist or delete files, or enlarge the tiers.",
  DiskFull:
    "A master has less than `master.reservedDiskBytes` free. Reads still work until the next election, which needs space on a majority of the masters. Free some space. If other programs use up the reserve too, the master may exit; start it again afterwards.",
  QuotaExceeded: "A quota is used up. `weir fs quota PATH` shows it.",
  NoData: "There is no such extended attribute.",
  TooLarge:
    "The request exceeds a limit, such as that of [one change](corner-cases.md#unsupported-operations).",
  FileTooLarge: "The file would be larger than Weir or its UFS can store.",
  LeaseConflict:
    "Another client is writing the file. A silent writer loses its lease after 15 s, and a slow one after 5 minutes. The call waits for up to `client.outageTimeoutMs`.",
  LeaseLost:
    "This client was silent for 15 s while another was waiting to write. Its uncommitted writes are lost. Reopen the file.",
  Conflict:
    "An outside writer has changed the file in the UFS. See [conflicts](corner-cases.md#conflicts).",
  VersionConflict:
    "A condition failed, because the file has another version. See [replacing and deleting objects](corner-cases.md#replacing-and-deleting-objects), also for status 409.",
  Stale:
    "The file or version in use is gone. Reopen it. See [overwriting a file](../durability.md#overwriting-a-file) and [data sets](../guides/data-sets.md).",
  Locked: "Somebody else holds a conflicting [lock](../guides/fuse.md#locks).",
  Deadlock: "Waiting for the lock would deadlock.",
  TooManyLocks: "The file has too many [locks or waiters](../guides/fuse.md#locks).",
  SessionExpired:
    "The client was [cut off](corner-cases.md#outages) for so long that it lost its session, with its locks and leases.",
  SequenceForgotten:
    "The masters no longer have the result of a repeated request. Check whether it took effect.",
  WrongCluster:
    "The masters are of another cluster than before, or were restored or rolled back. See [the remedy](../operations/backup-and-recovery.md#a-process-reports-a-cluster-mismatch).",
  Lost: "The data is on no live worker and not in the UFS. See [lost files](../operations/troubleshooting.md#lost-files).",
  Corrupt:
    "Stored data is damaged. See [corrupt data](../durability.md#corrupt-data), or for a master [other symptoms](../operations/troubleshooting.md#other-symptoms).",
  NotSupported:
    "Weir or the UFS [does not support](corner-cases.md#unsupported-operations) the operation. See also the [differences from POSIX](posix.md).",
  UfsRejected: "The UFS has refused a request for good, and not for lack of permission.",
  NotLeader: "The master is not the leader. Retry.",
  Busy: "The object is in use, or a server is overloaded. Retry later.",
  Unavailable:
    "The masters, a worker or the UFS cannot be reached. Retry, and see [outages](corner-cases.md#outages).",
  DeadlineExceeded:
    "The call has waited for too long. Retry, and see [outages](corner-cases.md#outages) and [rate limits](corner-cases.md#rate-limits).",
  Cancelled: "The call was interrupted.",
  ProtocolError:
    "A message is malformed. Check that both sides run [compatible releases](../operations/upgrades.md).",
  ConfigInvalid: "A [setting](configuration.md) is invalid. `weir doctor` names it.",
  JobFailed: "A job has failed. Read `weir lineage logs ID`.",
  Internal: "An unexpected failure. Report it, with the result of `weir doctor --bundle`.",
};

const otherErrors = `
## Other errors and messages

| You see | Cause and remedy |
|---|---|
| \`EIO\` (\`Input/output error\`) from \`read\` | Many codes give this errno. \`weir fs cat PATH\` prints the underlying error. See [durability](../durability.md#exceptions) and [corrupt data](../durability.md#corrupt-data). |
| \`EIO\` from \`close\` or \`fsync\` | See [new small files](../durability.md#new-small-files), [deferred commits](../durability.md#deferred-commits) and [crashes of a mount](corner-cases.md#when-the-fuse-process-ends). |
| \`EIO\` from \`rm\` or \`mv\` | See [deferred commits](../durability.md#deferred-commits). |
| \`EINTR\`, or a call that hangs | See [outages](corner-cases.md#outages) and [rate limits](corner-cases.md#rate-limits). |
| \`ENOTCONN\` (\`Transport endpoint is not connected\`) | The [mount died](corner-cases.md#when-the-fuse-process-ends). Stop its writers and run \`weir fuse mount DIR\`. Under \`weir start\`, \`weir fuse unmount DIR\` triggers a remount. |
| HTTP 416 | The requested range is outside the file. |
| HTTP 429 | The user has too many requests open. Retry after the time in \`Retry-After\`. |
| \`the proxy … answered\` | See [HTTP proxies](../operations/proxy.md#errors). |
| \`incompatible versions\` | Two processes run builds that cannot work together. The message names both, and the remedy. See [Upgrades](../operations/upgrades.md). |
| \`expected a known kind of message\` | A client of format 15 or 16 has reached a newer cluster. Install the cluster's release on the client's host. |
| A process does not support the cluster version, or data has a newer format | Its release is too old, or skips a minor release. See [Upgrades](../operations/upgrades.md). |
| \`weir start\` finds a port in use | Stop the other program, or use \`--ports auto\`. |
| \`/dev/fuse\` is unavailable | Run \`modprobe fuse\` and check its permissions, or use \`--no-fuse\`. |
`;

export function errorReference(): string {
  const rows = (Object.keys(meaningOf) as ErrorCode[]).map((code) => {
    const cells = [
      `\`${code}\``,
      errnoNames(code),
      httpStatusOf[code],
      exitCodeOf[code],
      meaningOf[code],
    ];
    return `| ${cells.join(" | ")} |`;
  });
  return [introduction, ...rows, otherErrors].join("\n");
}

/** Some numbers have two names, such as `ENOTSUP` and `EOPNOTSUPP`. */
function errnoNames(code: ErrorCode): string {
  return Object.entries(constants.errno)
    .filter(([, errno]) => errno === -errnoOf[code])
    .map(([name]) => `\`${name}\``)
    .join(", ");
}
