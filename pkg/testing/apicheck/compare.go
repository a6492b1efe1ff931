package main

import (
	"fmt"
	"go/types"
	"maps"
	"slices"
	"strings"
)

// compare describes, by name, the changes from the old objects to today's that can break a program.
func compare(oldObjects, todayObjects map[string]types.Object) map[string]string {
	typeNames := commonTypeNames(oldObjects, todayObjects)
	old := describe(oldObjects, typeNames)
	today := describe(todayObjects, typeNames)

	changes := map[string]string{}
	for name, promised := range old {
		if today[name] == nil {
			changes[name] = "removed"
		}
		for _, fact := range promised {
			switch {
			case strings.Contains(fact, types.Typ[types.Invalid].Name()):
				changes[name] = fmt.Sprintf("cannot be compared, because today's libraries lack a type in %q", fact)
			case today[name] != nil && !slices.Contains(today[name], fact):
				changes[name] = fmt.Sprintf("was %q, and is %q", fact, today[name])
			}
		}
	}
	for name := range today {
		if old[name] == nil && slices.Contains(old[owner(name)], isOpenInterface) {
			changes[name] = "added to an interface"
		}
	}
	return changes
}

// commonTypeNames returns the sorted names that denote types in both versions.
func commonTypeNames(old, today map[string]types.Object) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(old)) {
		_, wasType := old[name].(*types.TypeName)
		_, isType := today[name].(*types.TypeName)
		if wasType && isType {
			names = append(names, name)
		}
	}
	return names
}

// owner returns the type of a field or method, and the package of any other name.
func owner(name string) string {
	return name[:strings.LastIndex(name, ".")]
}
