// Package raw receives gRPC messages without decoding them. Decoding would distort the measurement: the client would
// spend more CPU on a list or an event than the server does.
package raw
