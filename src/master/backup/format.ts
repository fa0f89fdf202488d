/**
 * The backup file format: a sequence of framed backup items. Pure.
 *
 * - File: magic (8 bytes) | frames | end frame | end frame length with header (u32, big-endian)
 * - Frame: length u32 | crc32 u32 | item, as in `lib/codec/framing`
 *
 * Invariant: truncation, bit flips and appended bytes are detected, either by a frame's CRC or by
 * the end frame, which counts and hashes everything before it.
 */
import { fileFormatVersion } from "../../lib/codec/format-version.ts";

/** The first 8 bytes of a backup file. The last of them is the format version. */
export const backupMagic = Buffer.from([...Buffer.from("WEIRBAK"), fileFormatVersion]);
/** File name extension of backups. */
export const backupSuffix = ".weirbackup";
/** Maximum size of one frame in a backup file. Only a single very large row comes near it. */
export const maxBackupFrameBytes = 64 * 1024 * 1024;
/** Temporary subdirectory of a master's data directory during a restore. */
export const restoringName = "restoring";
