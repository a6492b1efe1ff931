package main

import (
	"fmt"
	"go/types"
	"strings"
)

// isOpenInterface is the fact that other modules can implement an interface.
const isOpenInterface = "has only exported methods"

// facts has what a program can rely on, for each name. A field or a method has a name such as "storage/mvcc.Lease.ID".
type facts map[string][]string

// describer writes the facts of one tree.
type describer struct {
	// labels names the module's own types. A label does not depend on the package that declares the type.
	labels map[*types.TypeName]string
	facts  facts
}

// describe returns the facts of the objects. It calls each of the module's types by the first of typeNames that denotes it.
func describe(objects map[string]types.Object, typeNames []string) facts {
	d := describer{labels: map[*types.TypeName]string{}, facts: facts{}}
	for _, name := range typeNames {
		if named := ownType(objects[name].Type()); named != nil && d.labels[named.Obj()] == "" {
			d.labels[named.Obj()] = name
		}
	}
	for name, object := range objects {
		switch object := object.(type) {
		case *types.Const:
			d.add(name, "const "+d.format(object.Type()))
			d.add(name, "= "+object.Val().ExactString())
		case *types.Var:
			d.add(name, "var "+d.format(object.Type()))
		case *types.Func:
			d.add(name, d.format(object.Type()))
		case *types.TypeName:
			d.addType(name, types.Unalias(object.Type()))
		}
	}
	return d.facts
}

// ownType returns t if this module defines it, and otherwise nil.
func ownType(t types.Type) *types.Named {
	named, ok := types.Unalias(t).(*types.Named)
	if !ok || named.Obj().Pkg() == nil || !strings.HasPrefix(named.Obj().Pkg().Path(), module) {
		return nil
	}
	return named
}

func (d *describer) add(name, fact string) {
	d.facts[name] = append(d.facts[name], fact)
}

func (d *describer) addType(name string, t types.Type) {
	named := ownType(t)
	if named == nil {
		d.add(name, "alias of "+d.format(t))
		return
	}
	d.add(name, "type "+d.format(t)+d.formatConstraints(named.TypeParams()))
	if types.Comparable(t) {
		d.add(name, "comparable")
	}
	switch underlying := t.Underlying().(type) {
	case *types.Struct:
		d.add(name, "struct")
		d.addFields(name, named, underlying, map[*types.Struct]bool{})
	case *types.Interface:
		d.add(name, "interface")
		if isOpen(underlying) {
			d.add(name, isOpenInterface)
		}
	default:
		d.add(name, d.format(underlying))
	}
	d.addMethods(name, "method ", types.NewMethodSet(t))
	d.addMethods(name, "pointer's method ", types.NewMethodSet(types.NewPointer(t)))
}

func isOpen(t *types.Interface) bool {
	for method := range t.Methods() {
		if !method.Exported() {
			return false
		}
	}
	return true
}

// addFields adds the fields of a struct that can be selected from outer, and those of the structs that it embeds.
func (d *describer) addFields(name string, outer *types.Named, t *types.Struct, seen map[*types.Struct]bool) {
	seen[t] = true
	for field := range t.Fields() {
		selected, path, _ := types.LookupFieldOrMethod(outer, true, nil, field.Name())
		if selected == field {
			d.add(name+"."+field.Name(), "field "+d.format(field.Type()))
			if len(path) == 1 {
				d.add(name+"."+field.Name(), "can be set in a literal")
			}
		}
		inner := types.Unalias(field.Type())
		if pointer, ok := inner.(*types.Pointer); ok {
			inner = pointer.Elem()
		}
		if embedded, ok := inner.Underlying().(*types.Struct); ok && field.Embedded() && !seen[embedded] {
			d.addFields(name, outer, embedded, seen)
		}
	}
}

func (d *describer) addMethods(name, kind string, methods *types.MethodSet) {
	for method := range methods.Methods() {
		if method.Obj().Exported() {
			d.add(name+"."+method.Obj().Name(), kind+d.format(method.Type()))
		}
	}
}

// format is like types.TypeString, but resolves aliases, uses the labels, and omits the names of parameters.
func (d *describer) format(t types.Type) string {
	switch t := types.Unalias(t).(type) {
	case *types.Basic:
		return types.Typ[t.Kind()].Name()
	case *types.Pointer:
		return "*" + d.format(t.Elem())
	case *types.Slice:
		return "[]" + d.format(t.Elem())
	case *types.Array:
		return fmt.Sprintf("[%d]%s", t.Len(), d.format(t.Elem()))
	case *types.Map:
		return fmt.Sprintf("map[%s]%s", d.format(t.Key()), d.format(t.Elem()))
	case *types.Chan:
		kinds := map[types.ChanDir]string{types.SendRecv: "chan ", types.SendOnly: "chan<- ", types.RecvOnly: "<-chan "}
		return kinds[t.Dir()] + d.format(t.Elem())
	case *types.TypeParam:
		return fmt.Sprintf("T%d", t.Index())
	case *types.Signature:
		return "func" + d.formatConstraints(t.TypeParams()) + d.formatTuple(t.Params(), t.Variadic()) + " " + d.formatTuple(t.Results(), false)
	case *types.Named:
		return d.formatNamed(t)
	case *types.Struct:
		var fields []string
		for field := range t.Fields() {
			fields = append(fields, field.Name()+" "+d.format(field.Type()))
		}
		return "struct{" + strings.Join(fields, "; ") + "}"
	case *types.Interface:
		if !t.IsMethodSet() {
			return t.String()
		}
		var methods []string
		for method := range t.Methods() {
			methods = append(methods, method.Name()+" "+d.format(method.Type()))
		}
		return "interface{" + strings.Join(methods, "; ") + "}"
	default:
		return t.String()
	}
}

func (d *describer) formatNamed(t *types.Named) string {
	name := t.Obj().Name()
	switch {
	case d.labels[t.Obj()] != "":
		name = d.labels[t.Obj()]
	case ownType(t) != nil:
		name = "(private type)"
	case t.Obj().Pkg() != nil:
		name = t.Obj().Pkg().Path() + "." + name
	}
	for argument := range t.TypeArgs().Types() {
		name += "[" + d.format(argument) + "]"
	}
	return name
}

func (d *describer) formatConstraints(parameters *types.TypeParamList) (text string) {
	for parameter := range parameters.TypeParams() {
		text += "[" + d.format(parameter.Constraint()) + "]"
	}
	return text
}

func (d *describer) formatTuple(tuple *types.Tuple, isVariadic bool) string {
	var elements []string
	for variable := range tuple.Variables() {
		elements = append(elements, d.format(variable.Type()))
	}
	if isVariadic {
		last := &elements[len(elements)-1]
		*last = "..." + strings.TrimPrefix(*last, "[]")
	}
	return "(" + strings.Join(elements, ", ") + ")"
}
