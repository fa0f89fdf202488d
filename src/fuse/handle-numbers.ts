/**
 * A mount counts its ordinary handles from 1. Numbers from here on are given by the fast path
 * (kernel/fast-path/), for which the kernel's request says all there is to know about a handle.
 */
export const firstGivenHandle = 2 ** 52;
