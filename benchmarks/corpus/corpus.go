package corpus

import (
	"bytes"
	"compress/gzip"
	_ "embed"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// These are the key prefixes of some resources in the corpus.
const (
	Pods           = "/registry/pods/"
	Nodes          = "/registry/minions/"
	NodeLeases     = "/registry/leases/kube-node-lease/"
	Events         = "/registry/events/"
	CustomResource = "/registry/delivery.example.com/releases/"
)

//go:embed versions.gz
var compressed string

// Load returns the objects whose keys begin with prefix.
func Load(prefix string) ([]*Object, error) {
	reader, err := gzip.NewReader(strings.NewReader(compressed))
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(reader)
	if err != nil {
		return nil, err
	}
	histories, err := parse(data)
	if err != nil {
		return nil, err
	}
	var objects []*Object
	for _, h := range histories {
		if strings.HasPrefix(h.key, prefix) {
			objects = append(objects, newObject(h))
		}
	}
	if len(objects) == 0 {
		return nil, fmt.Errorf("the corpus has no objects in %s", prefix)
	}
	return objects, nil
}

// history holds the values of a key from its creation to its deletion.
type history struct {
	key    string
	values [][]byte
}

// parse returns the histories in the order of their creation. The values point into data.
func parse(data []byte) ([]*history, error) {
	var histories []*history
	live := map[string]*history{}
	for len(data) > 0 {
		line, rest, _ := bytes.Cut(data, []byte("\n"))
		words := strings.Fields(string(line))
		if len(words) != 4 {
			return nil, fmt.Errorf("%.80q is not the header of a record", line)
		}
		length, err := strconv.Atoi(words[3])
		if err != nil || length < 0 || length >= len(rest) || rest[length] != '\n' {
			return nil, fmt.Errorf("the record %.80q has the wrong length", line)
		}
		switch key := words[2]; words[1] {
		case "PUT":
			if live[key] == nil {
				live[key] = &history{key: key}
				histories = append(histories, live[key])
			}
			live[key].values = append(live[key].values, rest[:length])
		case "DELETE":
			delete(live, key)
		default:
			return nil, fmt.Errorf("the record %.80q has an unknown operation", line)
		}
		data = rest[length+1:]
	}
	return histories, nil
}
