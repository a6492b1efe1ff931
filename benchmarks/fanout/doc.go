// Package fanout runs one writer and many watchers of one prefix. The watchers decode as little of
// each response as they can, so that the benchmark measures the server and not the client.
package fanout
