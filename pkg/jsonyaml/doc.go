// Package jsonyaml lets a YAML parser read any JSON. YAML is almost a superset of JSON, but its parsers refuse surrogate
// pairs, the escape \/, and some unescaped characters.
package jsonyaml
