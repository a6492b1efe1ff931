// Package openloop sends requests on a schedule, without waiting for earlier responses.
//
// Latency is measured from the time at which a request was due. This avoids coordinated omission: if the server stalls,
// every request due during the stall shows the delay.
package openloop
