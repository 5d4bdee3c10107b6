"""Protobuf messages as dictionaries from field numbers to values, so that the tests need no schema."""


def encode(message):
    """A value is a number, a string, a message, or a list of these."""
    data = b""
    for number, values in message.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                data += _varint(number << 3) + _varint(value)
            else:
                body = encode(value) if isinstance(value, dict) else str(value).encode()
                data += _varint(number << 3 | 2) + _varint(len(body)) + body
    return data


def decode(data):
    """Each value is a list of numbers or of byte strings."""
    message = {}
    while data:
        key, data = _take_varint(data)
        value, data = _take_varint(data)
        if key & 7 == 2:
            value, data = data[:value], data[value:]
        message.setdefault(key >> 3, []).append(value)
    return message


def _varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + _varint(number >> 7)


def _take_varint(data):
    if data[0] < 128:
        return data[0], data[1:]
    high, rest = _take_varint(data[1:])
    return high << 7 | data[0] & 127, rest
