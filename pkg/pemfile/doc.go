// Package pemfile reads certificates and keys in PEM format. It explains why a file is unusable,
// where the standard parsers silently skip what they do not understand.
package pemfile
