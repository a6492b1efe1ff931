// Package memberpb has the messages and the services of "pebbledash members" and "pebbledash status". gateway/internal/protogen
// generates the .pb.go files from the .proto files.
package memberpb

//go:generate go run -C ../internal/protogen .
