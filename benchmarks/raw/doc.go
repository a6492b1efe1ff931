// Package raw receives gRPC messages without decoding them. Decoding a list or an event would cost
// more CPU than the server needs to send it, and would distort the measurement.
package raw
