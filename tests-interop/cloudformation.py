"""Evaluates the functions in the templates of packaging/aws, as CloudFormation would."""

import re

import yaml
from machines import ROOT

REGION = "eu-central-1"
PASSWORD = "Passw0rdOfLettersAndDigits"
# Values that AWS would choose, by the type of the resource and the attribute.
ATTRIBUTES = {
    ("AWS::IAM::AccessKey", "SecretAccessKey"): "a/secret+for/tests0123456789abcdefghijkl",
    ("AWS::RDS::DBInstance", "Endpoint.Address"): "database.invalid",
    ("AWS::RDS::DBInstance", "Endpoint.Port"): "5432",
}


class Loader(yaml.SafeLoader):
    """Reads a short form such as !Sub as the long one."""

    def function(self, name, node):
        read = {yaml.ScalarNode: self.construct_scalar, yaml.SequenceNode: self.construct_sequence}
        key = name if name in ("Ref", "Condition") else f"Fn::{name}"
        return {key: read[type(node)](node)}


Loader.add_multi_constructor("!", Loader.function)


class Stack:
    def __init__(self, file, name, imports=None, **parameters):
        self.template = yaml.load((ROOT / "packaging/aws" / file).read_text(), Loader)
        self.name, self.imports = name, imports or {}
        self.names = {"AWS::Region": REGION, "AWS::StackName": name, "AWS::Partition": "aws",
                      "AWS::AccountId": "123456789012", "AWS::URLSuffix": "amazonaws.com",
                      "AWS::NoValue": None}
        for key, declared in self.template["Parameters"].items():
            value = parameters.pop(key) if key in parameters else declared["Default"]
            assert re.fullmatch(declared.get("AllowedPattern", ".*"), str(value)), key
            self.names[key] = value
        assert not parameters

    def properties(self, resource):
        """Returns None for a resource that the stack does not create."""
        declared = self.template["Resources"][resource]
        if "Condition" in declared and not self.value({"Condition": declared["Condition"]}):
            return None
        return self.value(declared["Properties"])

    def output(self, name):
        return self.value(self.template["Outputs"][name]["Value"])

    def exports(self):
        return {self.value(output["Export"]["Name"]): self.output(name)
                for name, output in self.template["Outputs"].items() if "Export" in output}

    def secret(self, resource):
        """Returns the name and the text of a secret."""
        properties = self.properties(resource)
        generated = f"{{{{resolve:secretsmanager:{self.reference('Password')}}}}}"
        name = properties.get("Name", self.reference(resource))
        return name, properties["SecretString"].replace(generated, PASSWORD)

    def reference(self, name):
        if name in self.names:
            return self.names[name]
        resource, _, attribute = name.partition(".")
        kind = self.template["Resources"].get(resource, {}).get("Type")
        return ATTRIBUTES.get((kind, attribute), f"{self.name}-{name}".lower())

    def substitute(self, text, names):
        return re.sub(r"\$\{([^}]+)\}",
                      lambda found: str(names.get(found[1], self.reference(found[1]))), text)

    def value(self, node):
        if isinstance(node, list):
            return [value for value in map(self.value, node) if value is not None]
        if not isinstance(node, dict):
            return node
        values = {key: self.value(value) for key, value in node.items() if key != "Fn::If"}
        match node | values:
            case {"Fn::If": [condition, yes, no]}:
                return self.value(yes if self.value({"Condition": condition}) else no)
            case {"Condition": str(name)}:
                return self.value(self.template["Conditions"][name])
            case {"Ref": name} | {"Fn::GetAtt": name}:
                return self.reference(name)
            case {"Fn::Sub": str(text)}:
                return self.substitute(text, {})
            case {"Fn::Sub": [text, names]}:
                return self.substitute(text, names)
            case {"Fn::FindInMap": [mapping, row, column]}:
                return self.template["Mappings"][mapping][row][column]
            case {"Fn::ImportValue": name}:
                return self.imports[name]
            case {"Fn::Split": [separator, text]}:
                return text.split(separator)
            case {"Fn::Select": [index, items]}:
                return items[index]
            case {"Fn::Equals": [left, right]}:
                return left == right
            case {"Fn::Not": [condition]}:
                return not condition
            case {"Fn::Or": conditions}:
                return any(conditions)
            case {"Fn::Base64": text}:
                return text
        assert not any(key.startswith("Fn::") for key in values), f"unknown function: {node}"
        return values
