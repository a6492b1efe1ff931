// Package pemfile reads certificates and keys in PEM format. Its errors explain why a file is unusable. The standard
// parsers, by contrast, silently skip input that they do not understand.
package pemfile
