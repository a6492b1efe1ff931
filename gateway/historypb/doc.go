// Package historypb is the Go code of Pebbledash's History service, pebbledash.history.v1.History.
// gateway/internal/protogen generates all other files from history.proto.
package historypb

//go:generate go run -C ../internal/protogen .
