-- The words that an import takes as booleans: yes and no, and what Excel writes for TRUE and FALSE, in its main
-- languages. Letters outside ASCII are escaped, so that the installer works with any client encoding.

-- Returns a word in lower case, as far as the letters of the words for true and false are concerned.
-- lower() depends on the database's locale: under C it leaves Cyrillic as it is, and in Turkish it changes I to a
-- dotless i. This function also drops Greek accents, which capitals do not have, and replaces the dotless i and the
-- final sigma with the ordinary letters. Most words are ASCII, and take the quick first branch.
create or replace function mdm._fold_boolean_word(p_text text)
returns text
language sql
immutable
parallel safe
as $$
  select case when octet_length(p_text) = char_length(p_text) then lower(p_text collate ucs_basic) else translate(
    p_text,
    E'ABCDEFGHIJKLMNOPQRSTUVWXYZ'
    '\u00c1\u00c3\u00c4\u00cc\u00cd\u00d3\u00d4\u0102\u011e\u0141\u015e\u0391\u0394\u0395\u0397\u0398\u0399\u039b'
    '\u039d\u039f\u03a3\u03a5\u03a7\u03a8\u0410\u0411\u0414\u0415\u0416\u0418\u041a\u041b\u041d\u041e\u0421\u0422'
    '\u0425\u042c\u0406\u0131\u03c2\u03ad\u0388\u03ae\u0389\u03af\u038a\u03cc\u038c',
    E'abcdefghijklmnopqrstuvwxyz'
    '\u00e1\u00e3\u00e4\u00ec\u00ed\u00f3\u00f4\u0103\u011f\u0142\u015f\u03b1\u03b4\u03b5\u03b7\u03b8\u03b9\u03bb'
    '\u03bd\u03bf\u03c3\u03c5\u03c7\u03c8\u0430\u0431\u0434\u0435\u0436\u0438\u043a\u043b\u043d\u043e\u0441\u0442'
    '\u0445\u044c\u0456i\u03c3\u03b5\u03b5\u03b7\u03b7\u03b9\u03b9\u03bf\u03bf') end;
$$;

-- Returns the boolean that a word or digit stands for, or NULL.
create or replace function mdm._read_boolean(p_text text)
returns boolean
language plpgsql
immutable
parallel safe
as $$
declare
  c_word constant text := mdm._fold_boolean_word(p_text);
begin
  return case
    when c_word ~ '^[01]([.,]00?)?$' then c_word like '1%'
    when c_word in (
      'true', 't', 'yes', 'y', 'on', 'x',  -- English
      'wahr', 'waar', 'ja', 'j',  -- German and Dutch
      'vrai', 'oui',  -- French
      'verdadero', 'verdadeiro', 'vero', 'si', E's\u00ed', E's\u00ec', 'sim',  -- Spanish, Portuguese and Italian
      'sand', 'sann', 'sant',  -- Danish, Norwegian and Swedish
      'tosi', E'kyll\u00e4',  -- Finnish
      'prawda', 'tak',  -- Polish
      'pravda', 'ano', E'\u00e1no',  -- Czech and Slovak
      'igaz', 'igen',  -- Hungarian
      E'adev\u0103rat', 'da',  -- Romanian
      E'do\u011fru', 'evet',  -- Turkish
      'benar', 'ya',  -- Indonesian
      E'c\u00f3',  -- Vietnamese
      E'\u0438\u0441\u0442\u0438\u043d\u0430', E'\u0434\u0430',  -- Russian
      E'\u0456\u0441\u0442\u0438\u043d\u0430', E'\u0442\u0430\u043a',  -- Ukrainian
      E'\u03b1\u03bb\u03b7\u03b8\u03b5\u03c3', E'\u03b1\u03bb\u03b7\u03b8\u03b7\u03c3', E'\u03bd\u03b1\u03b9',  -- Greek
      E'\u662f', E'\u771f', E'\u306f\u3044',  -- Chinese and Japanese
      E'\uc608', E'\ub124', E'\ucc38',  -- Korean
      E'\u0646\u0639\u0645', E'\u05db\u05df',  -- Arabic and Hebrew
      E'\u0e43\u0e0a\u0e48'  -- Thai
    ) then true
    when c_word in (
      'false', 'f', 'no', 'n', 'off',  -- English
      'falsch', 'onwaar', 'nein', 'nee',  -- German and Dutch
      'faux', 'non',  -- French
      'falso', 'nao', E'n\u00e3o',  -- Spanish, Portuguese and Italian
      'falsk', 'usann', 'falskt', 'nej', 'nei',  -- Danish, Norwegian and Swedish
      E'ep\u00e4tosi', 'ei',  -- Finnish
      E'fa\u0142sz', 'nie',  -- Polish
      'nepravda', 'ne',  -- Czech and Slovak
      'hamis', 'nem',  -- Hungarian
      'fals', 'nu',  -- Romanian
      E'yanli\u015f', 'hayir',  -- Turkish
      'salah', 'tidak',  -- Indonesian
      E'kh\u00f4ng',  -- Vietnamese
      E'\u043b\u043e\u0436\u044c', E'\u043d\u0435\u0442',  -- Russian
      E'\u0445\u0438\u0431\u043d\u0456\u0441\u0442\u044c', E'\u043d\u0456',  -- Ukrainian
      E'\u03c8\u03b5\u03c5\u03b4\u03b5\u03c3', E'\u03c8\u03b5\u03c5\u03b4\u03b7\u03c3', E'\u03bf\u03c7\u03b9',  -- Greek
      E'\u5426', E'\u5047', E'\u507d', E'\u3044\u3044\u3048',  -- Chinese and Japanese
      E'\uc544\ub2c8\uc694', E'\uc544\ub2c8\uc624', E'\uac70\uc9d3',  -- Korean
      E'\u0644\u0627', E'\u05dc\u05d0',  -- Arabic and Hebrew
      E'\u0e44\u0e21\u0e48\u0e43\u0e0a\u0e48'  -- Thai
    ) then false
  end;
end
$$;
