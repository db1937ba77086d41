// Reach the leader through a proxy that has no health checks, and so takes turns between the head nodes.

const MAX_TRIES = 12;
const ADDRESS = /^(unix:|\S+:\S+$)/; // Only a standby's error has an address as its hint: the leader's.

/**
 * Call `fetch`, and repeat the request while a standby answers. A standby has not acted on it.
 * @param {string} url
 * @param {RequestInit} options
 */
export async function fetchFromLeader(url, options) {
  for (let count = 1; ; count++) {
    const response = await fetch(url, options);
    const problem = response.status === 503 ? await response.clone().json().catch(() => null) : null;
    const isStandby = ADDRESS.test(problem?.hint ?? "");
    if (!isStandby || count === MAX_TRIES) return response;
  }
}
