package io.weir.hadoop;

import java.io.InterruptedIOException;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.hadoop.util.Time;

/** Exponential backoff with jitter. The time limit starts at the first failure. */
final class Backoff {
  private static final long MAX_DELAY_MS = 2000;

  private final long limitMs;
  private long deadlineMs;
  private long delayMs;

  Backoff(long limitMs) {
    this.limitMs = limitMs;
  }

  /** Waits before the next attempt. Returns false if the time is up. */
  boolean pause() throws InterruptedIOException {
    if (delayMs == 0) {
      deadlineMs = Time.monotonicNow() + limitMs;
    }
    delayMs = Math.min(2 * delayMs + 20, MAX_DELAY_MS);
    if (Time.monotonicNow() >= deadlineMs) {
      return false;
    }
    try {
      Thread.sleep(ThreadLocalRandom.current().nextLong(delayMs / 2, delayMs));
      return true;
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new InterruptedIOException("Interrupted while waiting for Weir");
    }
  }
}
