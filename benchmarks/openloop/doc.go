// Package openloop sends requests when they are due, whether or not earlier ones have been
// answered. It measures each latency from the time at which the request was due. So a server that
// stalls for a second is charged for every request of that second (no coordinated omission).
package openloop
