"""Exceptions that are both a `WeirError` and the built-in exception that Python code expects."""

import builtins
import errno
from functools import cache
from typing import Any, Literal

Outcome = Literal["notApplied", "unknown"]

_ERRNO = {
    "NotFound": errno.ENOENT,
    "AlreadyExists": errno.EEXIST,
    "NotDirectory": errno.ENOTDIR,
    "IsDirectory": errno.EISDIR,
    "NotEmpty": errno.ENOTEMPTY,
    "PermissionDenied": errno.EACCES,
    "Unauthenticated": errno.EACCES,
    "NotPermitted": errno.EPERM,
    "ReadOnly": errno.EROFS,
    "InvalidArgument": errno.EINVAL,
    "ConfigInvalid": errno.EINVAL,
    "NameTooLong": errno.ENAMETOOLONG,
    "TooManyLinks": errno.EMLINK,
    "CrossMount": errno.EXDEV,
    "NoSpace": errno.ENOSPC,
    "DiskFull": errno.ENOSPC,
    "QuotaExceeded": errno.EDQUOT,
    "TooLarge": errno.E2BIG,
    "FileTooLarge": errno.EFBIG,
    "Busy": errno.EBUSY,
    "LeaseConflict": errno.EBUSY,
    "Conflict": errno.ESTALE,
    "Stale": errno.ESTALE,
    "VersionConflict": errno.ESTALE,
    "NotSupported": errno.ENOTSUP,
    "DeadlineExceeded": errno.ETIMEDOUT,
    "Unavailable": errno.ECONNABORTED,
}


class WeirError(OSError):
    """A failed operation.

    `WeirError("NotFound", ...)` is also a `FileNotFoundError`, and so on for each errno that has
    a built-in exception. An unreachable cluster raises a `ConnectionError`.

    Attributes:
        code: Weir's error code, such as "NotFound" or "JobFailed".
        outcome: "unknown" if a change may have taken effect, otherwise "notApplied".
    """

    def __new__(cls, code: str, message: str, outcome: Outcome = "notApplied") -> WeirError:
        return OSError.__new__(_class_for(_ERRNO.get(code, errno.EIO)))

    def __init__(self, code: str, message: str, outcome: Outcome = "notApplied") -> None:
        # OSError.__init__ does nothing in a subclass that defines __new__.
        self.args = self.errno, self.strerror = _ERRNO.get(code, errno.EIO), message
        self.code = code
        self.outcome = outcome

    def __str__(self) -> str:
        return str(self.strerror)

    def __reduce__(self) -> tuple[Any, ...]:
        return WeirError, (self.code, self.strerror, self.outcome), self.__dict__


def _class_for(number: int) -> type[WeirError]:
    builtin = type(OSError(number, ""))
    return WeirError if builtin is OSError else __getattr__(builtin.__name__)


@cache
def __getattr__(name: str) -> type[WeirError]:
    """Lets pickle find the classes. A `DataLoader` hangs if it cannot pickle an error's class."""
    builtin = getattr(builtins, name, None)
    if not (isinstance(builtin, type) and issubclass(builtin, OSError)):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return type(name, (WeirError, builtin), {})
