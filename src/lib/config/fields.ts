/** Schemas of the values that several sections of the configuration have. */
import * as z from "zod";
import { duration, size } from "../units.ts";
import { measure } from "./measure.ts";

export const port = z.number().int().min(0).max(65535);
export const milliseconds = measure(duration, 1, 86_400_000);
export const bytes = measure(size, 1);
export const host = z.string().min(1);
/** A uid or gid. The kernel reserves the largest 32-bit value. */
export const userId = z.number().int().min(0).max(0xffff_fffe);
