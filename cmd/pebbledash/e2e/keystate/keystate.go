package keystate

import (
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Item is a key and its state at some revision.
type Item struct {
	Key, Value                  string
	Create, Mod, Version, Lease int64
}

// ItemOf converts etcd's KeyValue to an Item.
func ItemOf(kv *mvccpb.KeyValue) Item {
	return Item{
		Key: string(kv.Key), Value: string(kv.Value),
		Create: kv.CreateRevision, Mod: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
	}
}

func (i Item) String() string {
	s := fmt.Sprintf("%s=%s@%d/%d/%d", i.Key, Brief(i.Value), i.Create, i.Mod, i.Version)
	if i.Lease != 0 {
		s += fmt.Sprintf("/lease%d", i.Lease)
	}
	return s
}

// Event is a change of a key. A removal has only Key and Mod.
type Event struct {
	Item
	Removed bool
}

// EventOf converts etcd's watch event to an Event.
func EventOf(e *mvccpb.Event) Event {
	return Event{Item: ItemOf(e.Kv), Removed: e.Type == mvccpb.Event_DELETE}
}

func (e Event) String() string {
	if e.Removed {
		return fmt.Sprintf("del %s@%d", e.Key, e.Mod)
	}
	return "put " + e.Item.String()
}

const maxBriefBytes = 24

// Brief shortens a value for a message. The tests write values of the form "id|filler", where id
// names the request.
func Brief(value string) string {
	id, _, _ := strings.Cut(value, "|")
	if len(id) > maxBriefBytes {
		id = id[:maxBriefBytes]
	} else if len(value) <= len(id)+1 {
		return id
	}
	return fmt.Sprintf("%s...(%d bytes)", id, len(value))
}

// Everything ("\x00") selects all keys when it is both the start and the end of a range.
const Everything = "\x00"

// Covers reports whether k is in [rangeStart, rangeEnd). As in etcd, an empty rangeEnd selects only rangeStart.
func Covers(rangeStart, rangeEnd, k string) bool {
	switch rangeEnd {
	case "":
		return k == rangeStart
	case Everything:
		return k >= rangeStart
	default:
		return rangeStart <= k && k < rangeEnd
	}
}
